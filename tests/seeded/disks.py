"""Power loss: rebuilds a node's directory from the scheduler's journal, without some changes that were not synced.

A sync of a file covers its content and length. A sync of a directory covers its entries. Other changes of entries and
lengths reach the disk in their order, up to some moment. Each page of a file may have a moment of its own.
"""

import copy
import random
import shutil
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

PAGE = 4096


@dataclass
class File:
    # Zeros follow, up to the length.
    content: bytearray = field(default_factory=bytearray)
    length: int = 0

    def write(self, offset: int, data: bytes) -> None:
        self.content.extend(bytes(max(0, offset - len(self.content))))
        self.content[offset : offset + len(data)] = data
        self.length = max(self.length, len(self.content))

    def resize(self, length: int) -> None:
        del self.content[length:]
        self.length = length


@dataclass(frozen=True)
class Record:
    """See `scheduler/src/journal.rs`."""

    position: int
    words: list[str]
    data: bytes

    @property
    def inodes(self) -> list[str]:
        """A sync of any of these covers it."""
        return [self.words[1], self.words[3]] if self.words[0] == "rename" else [self.words[1]]


class Tree:
    """Files and directories by their inode numbers."""

    def __init__(self, root: str) -> None:
        self.root = root
        self.files: dict[str, File] = defaultdict(File)
        self.directories: dict[str, dict[str, str]] = {root: {}}

    def apply(self, record: Record, survives: Callable[[Record, int | None], bool]) -> None:
        """`survives` is asked about each page of a write, and once with `None` about any other record."""
        if record.words[0] == "mkdir":
            self.directories[record.words[-1]] = {}
        match record.words:
            case ["write", inode, offset, _]:
                start = int(offset)
                for page in range(start // PAGE, (start + len(record.data) - 1) // PAGE + 1):
                    if survives(record, page):
                        first = max(start, page * PAGE)
                        self.files[inode].write(first, record.data[first - start : (page + 1) * PAGE - start])
            case _ if not survives(record, None):
                pass
            case ["zero", inode, offset, length]:
                file, start = self.files[inode], int(offset)
                file.write(start, bytes(len(file.content[start : start + int(length)])))
            case ["resize", inode, length]:
                self.files[inode].resize(int(length))
            case ["create" | "mkdir", directory, name, inode]:
                self.directories[directory][name] = inode
            case ["remove", directory, name]:
                self.directories[directory].pop(name, None)
            case ["rename", old_directory, old_name, directory, name, inode]:
                self.directories[old_directory].pop(old_name, None)
                self.directories[directory][name] = inode

    def walk(self, path: Path, directory: str) -> Iterator[tuple[Path, str]]:
        """Each path with its inode. A directory comes before its entries."""
        for name, inode in self.directories[directory].items():
            yield path / name, inode
            if inode in self.directories:
                yield from self.walk(path / name, inode)


def inode_of(path: Path) -> str:
    return str(path.stat().st_ino)


class Disk:
    def __init__(self, path: Path, host: int) -> None:
        path.mkdir()
        self.path = path
        self.journal = Path(f"/run/journal-{host}")
        self.journal.touch()
        # The state at the start of the journal.
        self.base = Tree(inode_of(path))

    def lose_power(self, dice: random.Random) -> None:
        """The node must be dead."""
        records = list(self.read_journal())
        self.assert_equals(self.replay(records, lambda *_: True))
        synced: dict[str, int] = defaultdict(int)
        for _, inode, position in (record.words for record in records if record.words[0] == "sync"):
            synced[inode] = max(synced[inode], int(position))

        def is_synced(record: Record) -> bool:
            return any(record.position < synced[inode] for inode in record.inodes)

        positions = [record.position for record in records if not is_synced(record)]
        moments = [-1, *dice.sample(positions, min(len(positions), dice.choice((0, 1, 4))))]
        page_moments: dict[tuple[str, int], int] = defaultdict(lambda: dice.choice(moments))

        def survives(record: Record, page: int | None) -> bool:
            if is_synced(record):
                return True
            return record.position <= (max(moments) if page is None else page_moments[record.words[1], page])

        self.restore(self.replay(records, survives))

    def read_journal(self) -> Iterator[Record]:
        with self.journal.open("rb") as journal:
            while line := journal.readline():
                words = line.decode().split()
                position = journal.tell() - len(line)
                yield Record(position, words, journal.read(int(words[3])) if words[0] == "write" else b"")

    def replay(self, records: list[Record], survives: Callable[[Record, int | None], bool]) -> Tree:
        tree = copy.deepcopy(self.base)
        for record in records:
            tree.apply(record, survives)
        return tree

    def assert_equals(self, tree: Tree) -> None:
        """Fails if the server has changed a file through a call that the scheduler does not know."""
        expected = dict(tree.walk(self.path, tree.root))
        assert not (paths := expected.keys() ^ self.path.rglob("*")), f"the journal is wrong about {paths}"
        for path, inode in expected.items():
            if inode not in tree.directories:
                file = tree.files[inode]
                with path.open("rb") as real:
                    content = real.read(len(file.content) + PAGE)
                is_same = content == file.content.ljust(len(content), b"\0") and path.stat().st_size == file.length
                assert is_same, f"the journal lacks a change of {path}"

    def restore(self, tree: Tree) -> None:
        """Existing files keep their inodes. Otherwise the node would take its directory for a copy."""
        aside = self.path.with_name("aside")
        aside.mkdir()
        for path in sorted(self.path.rglob("*"), reverse=True):
            path.rename(aside / inode_of(path))
        self.base = Tree(tree.root)
        for path, inode in tree.walk(self.path, tree.root):
            if (aside / inode).exists():
                (aside / inode).rename(path)
            if inode in tree.directories:
                path.mkdir(exist_ok=True)
                self.base.directories[inode_of(path)] = {}
            else:
                with path.open("wb") as real:
                    real.write(tree.files[inode].content)
                    real.truncate(tree.files[inode].length)
                self.base.files[inode_of(path)] = copy.deepcopy(tree.files[inode])
            self.base.directories[inode_of(path.parent)][path.name] = inode_of(path)
        shutil.rmtree(aside)
        self.journal.write_bytes(b"")
