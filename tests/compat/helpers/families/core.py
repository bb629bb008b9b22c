"""The writes of `grammar.py`, for the keyspace notifications that they cause."""

import re

import generator
import grammar
from families.base import Family

WRITES = re.compile(
    r"(M?SET(NX|EX|RANGE|BIT)?|PSETEX|GET(SET|DEL|EX)|APPEND|[HZ]?(IN|DE)CR\w*|BITOP|BITFIELD"
    r"|B?[LR](PUSHX?|M?POP\w*|SET|INSERT|REM|TRIM|MOVE)|DEL|UNLINK|P?EXPIRE(AT)?|PERSIST|SORT|COPY|RENAME(NX)?|MOVE"
    r"|RESTORE|HM?SET(NX)?|HDEL|[SZ](ADD|REM\w*|\w+STORE)|SPOP|SMOVE|B?ZM?POP\w*) .*"
)


class CoreWrites(Family):
    REFERENCE = "redis_server"
    COMPANIONS = "\n".join([*filter(WRITES.fullmatch, grammar.FORMS.splitlines()), Family.COMPANIONS])

    preface = generator.Generator.preface

    def __init__(self, seed):
        super().__init__(seed)
        self.databases = True
