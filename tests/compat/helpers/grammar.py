"""The forms of every command, for the generated differential test.

One form a line: words in capitals are themselves, `[a | b]` is one of them or nothing, `(a | b)` one of them, `<a>` several times a, and
words in small letters are arguments of that kind (see `generator.py`). Words in capitals inside brackets are options: each is counted.
What has no form, and what of the replies may differ, stands in `accepted.py`.
"""

FORMS = """
GET s
SET new value [NX | XX] [GET] [EX seconds | PX milliseconds | EXAT later | PXAT later_ms | KEEPTTL]
MGET <any>
MSET <new value>
MSETNX <fresh value>
SETNX fresh value
SETEX new seconds value
PSETEX new milliseconds value
GETSET s value
GETDEL s
GETEX s [EX seconds | PX milliseconds | EXAT later | PXAT later_ms | PERSIST]
SETRANGE s offset value
GETRANGE s index index
SUBSTR s index index
APPEND s value
STRLEN s
INCR n
DECR n
INCRBY n integer
DECRBY n integer
INCRBYFLOAT n half
LCS s s [LEN | IDX [MINMATCHLEN count] [WITHMATCHLEN]]
LPUSH l <member>
RPUSH l <member>
LPUSHX l <member>
RPUSHX l <member>
LPOP l [count_form]
RPOP l [count_form]
LLEN l
LRANGE l index index
LINDEX l index
LSET l index member
LINSERT l (BEFORE | AFTER) member member
LREM l index member
LTRIM l index index
LPOS l member [RANK rank] [COUNT count] [MAXLEN count]
LMOVE l l (LEFT | RIGHT) (LEFT | RIGHT)
RPOPLPUSH l l
LMPOP keys_l (LEFT | RIGHT) [COUNT positive]
BLPOP <l> timeout
BRPOP <l> timeout
BLMOVE l l (LEFT | RIGHT) (LEFT | RIGHT) timeout
BRPOPLPUSH l l timeout
BLMPOP timeout keys_l (LEFT | RIGHT) [COUNT positive]
SETBIT s bit (0 | 1)
GETBIT s bit
BITCOUNT s [index index [BYTE | BIT]]
BITPOS s (0 | 1) [index [index [BYTE | BIT]]]
BITOP (AND | OR | XOR) s <s>
BITOP NOT_ s s
BITFIELD s <(GET field_type field_at | SET field_type field_at integer | INCRBY field_type field_at integer | OVERFLOW (WRAP | SAT | FAIL) INCRBY field_type field_at integer)>
BITFIELD_RO s <GET_ field_type field_at>
DEL <any>
UNLINK <any>
EXISTS <any>
TYPE any
EXPIRE any seconds [NX | XX | GT | LT]
PEXPIRE any milliseconds [NX | XX | GT | LT]
EXPIREAT any at [NX | XX | GT | LT]
PEXPIREAT any at_ms [NX | XX | GT | LT]
TTL any
PTTL any
EXPIRETIME any
PEXPIRETIME any
PERSIST any
SCAN zero [MATCH pattern] [COUNT positive] [TYPE type]
KEYS pattern
DBSIZE
FLUSHALL [ASYNC | SYNC]
FLUSHDB [ASYNC | SYNC]
TOUCH <any>
RANDOMKEY
OBJECT ENCODING any
OBJECT REFCOUNT any
OBJECT IDLETIME any
OBJECT FREQ any
OBJECT HELP
SORT sortable [BY by] [LIMIT small count] [GET get] [ASC | DESC] ALPHA [STORE l]
SORT numbers [BY by] [LIMIT small count] [GET get] [ASC | DESC] [ALPHA] [STORE l]
SORT_RO sortable [BY by] [LIMIT small count] [GET get] [ASC | DESC] ALPHA
SORT_RO numbers [BY by] [LIMIT small count] [GET get] [ASC | DESC] [ALPHA]
COPY any new_any [DB database] [REPLACE]
RENAME any any
RENAMENX any fresh
MOVE any database
SWAPDB database database
DUMP any
RESTORE fresh (0 | milliseconds) payload [IDLETIME count | FREQ small]
RESTORE any (0 | milliseconds) payload REPLACE_
RESTORE any later_ms payload REPLACE_ [ABSTTL]
RESTORE-ASKING any (0 | milliseconds) payload REPLACE_ [IDLETIME count | FREQ small]
RESTORE-ASKING any later_ms payload REPLACE_ [ABSTTL]
HSET h <field value>
HSETNX h field value
HMSET h <field value>
HGET h field
HMGET h <field>
HGETALL h
HDEL h <field>
HLEN h
HSTRLEN h field
HEXISTS h field
HKEYS h
HVALS h
HINCRBY h number_field integer
HINCRBYFLOAT h number_field half
HRANDFIELD h [random_count [WITHVALUES]]
HSCAN h zero [MATCH pattern] [COUNT positive]
SADD t <member>
SREM t <member>
SISMEMBER t member
SMISMEMBER t <member>
SCARD t
SMEMBERS t
SPOP t [count_form]
SRANDMEMBER t [random_count]
SMOVE t t member
SINTER <t>
SINTERCARD keys_t [LIMIT count]
SINTERSTORE t <t>
SUNION <t>
SUNIONSTORE t <t>
SDIFF <t>
SDIFFSTORE t <t>
SSCAN t zero [MATCH pattern] [COUNT positive]
ZADD z [NX | XX] [CH] <score member>
ZADD z [XX] [GT | LT] [CH] <score member>
ZADD z [NX | XX] [CH] [INCR] score member
ZREM z <member>
ZSCORE z member
ZMSCORE z <member>
ZINCRBY z score member
ZCARD z
ZCOUNT z from_score to_score
ZLEXCOUNT lex from_lex to_lex
ZRANGE z index index [REV] [WITHSCORES]
ZRANGE z from_score to_score BYSCORE_ [LIMIT small count] [WITHSCORES]
ZRANGE z to_score from_score [BYSCORE] [REV] [LIMIT small count]
ZRANGE lex from_lex to_lex [BYLEX] [LIMIT small count]
ZRANGESTORE z z index index [REV]
ZRANGESTORE z z from_score to_score [BYSCORE] [LIMIT small count]
ZRANGESTORE z lex to_lex from_lex [BYLEX] [REV] [LIMIT small count]
ZRANGEBYSCORE z from_score to_score [WITHSCORES] [LIMIT small count]
ZREVRANGEBYSCORE z to_score from_score [WITHSCORES] [LIMIT small count]
ZRANGEBYLEX lex from_lex to_lex [LIMIT small count]
ZREVRANGEBYLEX lex to_lex from_lex [LIMIT small count]
ZREVRANGE z index index [WITHSCORES]
ZRANK z member [WITHSCORE]
ZREVRANK z member [WITHSCORE]
ZREMRANGEBYRANK z index index
ZREMRANGEBYSCORE z from_score to_score
ZREMRANGEBYLEX lex from_lex to_lex
ZPOPMIN z [count]
ZPOPMAX z [count]
ZMPOP keys_z (MIN | MAX) [COUNT positive]
BZPOPMIN <z> timeout
BZPOPMAX <z> timeout
BZMPOP timeout keys_z (MIN | MAX) [COUNT positive]
ZRANDMEMBER z [random_count [WITHSCORES]]
ZSCAN z zero [MATCH pattern] [COUNT positive]
ZUNION keys_zt [WEIGHTS_] [AGGREGATE (SUM | MIN | MAX)] [WITHSCORES]
ZINTER keys_zt [WEIGHTS_] [AGGREGATE (SUM | MIN | MAX)] [WITHSCORES]
ZDIFF keys_zt [WITHSCORES]
ZUNIONSTORE z keys_zt [WEIGHTS_] [AGGREGATE (SUM | MIN | MAX)]
ZINTERSTORE z keys_zt [WEIGHTS_] [AGGREGATE (SUM | MIN | MAX)]
ZDIFFSTORE z keys_zt
ZINTERCARD keys_zt [LIMIT count]
PING [value]
ECHO value
AUTH value
AUTH user value
ASKING
READONLY
READWRITE
HELLO [protocol]
HELLO protocol [AUTH user value] SETNAME_ name
SELECT database
RESET
CLIENT GETNAME
CLIENT GETREDIR
CLIENT CACHING (YES | NO)
CLIENT ID
CLIENT INFO
CLIENT LIST [TYPE (NORMAL | MASTER | REPLICA | PUBSUB)]
CLIENT LIST ID_ no_client
CLIENT KILL address
CLIENT KILL [ID no_client] ADDR address
CLIENT KILL [ADDR address | LADDR address] ID no_client
CLIENT KILL [TYPE (NORMAL | MASTER | REPLICA | SLAVE | PUBSUB)] [USER user] [SKIPME (YES | NO)] ID no_client
CLIENT NO-EVICT (ON | OFF)
CLIENT NO-TOUCH (ON | OFF)
CLIENT PAUSE 0 [WRITE | ALL]
CLIENT REPLY ON_
CLIENT SETINFO (LIB-NAME | LIB-VER) name
CLIENT SETNAME name
CLIENT TRACKING OFF_
CLIENT TRACKINGINFO
CLIENT UNPAUSE
CLIENT UNBLOCK count [TIMEOUT | ERROR]
CLIENT HELP
COMMAND
COMMAND COUNT
COMMAND DOCS command_or_all
COMMAND GETKEYS command_line
COMMAND GETKEYSANDFLAGS command_line
COMMAND INFO command_or_all
COMMAND LIST [FILTERBY (PATTERN pattern | ACLCAT category | MODULE name)]
COMMAND HELP
CONFIG GET setting
CONFIG SET settable
CONFIG RESETSTAT
CONFIG REWRITE
CONFIG HELP
INFO [section]
TIME
LASTSAVE
SAVE
REPLICAOF NO_ ONE_
SLAVEOF NO_ ONE_
FAILOVER [TO host bit [FORCE]] [TIMEOUT positive]
FAILOVER ABORT_
WAIT count moment
WAITAOF 0 count moment
MULTI
EXEC
DISCARD
WATCH <any>
UNWATCH
MEMORY USAGE any [SAMPLES count]
MEMORY DOCTOR
MEMORY STATS
MEMORY PURGE
MEMORY MALLOC-STATS
MEMORY HELP
SLOWLOG GET [index]
SLOWLOG LEN
SLOWLOG RESET
SLOWLOG HELP
LATENCY LATEST
LATENCY HISTORY name
LATENCY RESET [name]
LATENCY DOCTOR
LATENCY GRAPH name
LATENCY HISTOGRAM [name]
LATENCY HELP
ROLE
LOLWUT [VERSION 7]
ACL WHOAMI
ACL USERS
ACL LIST
ACL CAT [category]
ACL GETUSER user
ACL LOG [RESET]
ACL HELP
"""
