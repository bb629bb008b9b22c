"""Publish and subscribe. `test_generated_pubsub.py` plays these, because a request may have many replies."""

from families.base import Family


class PubSub(Family):
    FORMS = """
        SUBSCRIBE <channel>
        UNSUBSCRIBE [<channel>]
        PSUBSCRIBE <channel_pattern>
        PUNSUBSCRIBE [<channel_pattern>]
        SSUBSCRIBE <channel>
        SUNSUBSCRIBE [<channel>]
        PUBLISH channel value
        SPUBLISH channel value
        PUBSUB CHANNELS [channel_pattern]
        PUBSUB SHARDCHANNELS [channel_pattern]
        PUBSUB NUMSUB [<channel>]
        PUBSUB SHARDNUMSUB [<channel>]
        PUBSUB NUMPAT
        PUBSUB HELP
    """
    COMPANIONS = """
        EVAL publisher 0 channel value
        PING [value]
        EXISTS s
        HELLO protocol
        RESET
    """

    def channel(self):
        return self.dice.choice((b"news", b"news.art", b"news.tech", b"other", b"", b"\x00\xff\r\n", b"news*"))

    def channel_pattern(self):
        return self.dice.choice((b"*", b"news*", b"news.[a-m]*", b"news.[^a]???", b"news\\*", b"other", b""))

    def publisher(self):
        return b"return redis.call('%s', ARGV[1], ARGV[2])" % self.dice.choice((b"PUBLISH", b"SPUBLISH"))
