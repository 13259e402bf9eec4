"""The app of the benchmarks of copies. Each line on port 8080 names a function of this file and its
arguments. The answer is a line with a JSON list of numbers. Times are in seconds."""

import json
import os
import socketserver
import sys
import threading
import time

if sys.argv[1].startswith("postgres"):
    import psycopg2

    connection = psycopg2.connect("")
    connection.autocommit = True
    db = connection.cursor()
else:
    import sqlite3

    os.makedirs("/data", exist_ok=True)
    db = sqlite3.connect("/data/db", isolation_level=None, check_same_thread=False).cursor()
    db.executescript("pragma journal_mode=wal; pragma synchronous=full")
if sys.argv[1] != "postgres-standby":
    db.execute("create table if not exists rows (body text)")


def commit(count):
    """Commits rows one by one, and returns the time of each."""
    took = []
    for _ in range(int(count)):
        insert = "insert into rows values ('%s')" % os.urandom(100).hex()
        start = time.monotonic()
        db.execute(insert)
        took.append(time.monotonic() - start)
    return took


def grow_log():
    """Makes each of SQLite's commits extend its log. The guest's file system then flushes twice."""
    db.executescript("pragma wal_checkpoint(truncate); pragma wal_autocheckpoint=0")
    return []


def reuse_log():
    """Makes each of SQLite's commits overwrite an old part of its log, with one write and one flush."""
    db.executescript("pragma wal_autocheckpoint=1000; insert into rows values (randomblob(5000000))")
    return []


def sql(*words):
    db.execute(" ".join(words))
    return [row[0] for row in db.fetchall()] if db.description else []


def clock():
    return [time.monotonic()]


def written():
    """Returns the bytes that the kernel has written to all disks."""
    os.sync()
    with open("/proc/diskstats") as disks:
        return [sum(int(f[9]) * 512 for f in map(str.split, disks) if f[2].startswith("vd"))]


class Repeater(threading.Thread):
    """Repeats a step, and notes each time from the end of one to the end of the next."""

    def __init__(self, step):
        super().__init__(daemon=True)
        self.step, self.gaps, self.goes_on = step, [], True
        self.start()

    def run(self):
        last = time.monotonic()
        while self.goes_on:
            self.step()
            now = time.monotonic()
            self.gaps.append((now, now - last, time.time() - now))
            last = now

    def end(self):
        if not self.is_alive():
            raise RuntimeError("a step has failed")
        self.goes_on = False
        self.join()
        return max(gap for _, gap, _ in self.gaps)

    def longest_at_arrival(self):
        """A new host sets the time of day. Returns the longest gap within 0.5 s of that."""
        before, after = self.gaps[0][2], self.gaps[-1][2]
        arrival = next(at for at, _, offset in reversed(self.gaps) if abs(offset - before) <= abs(offset - after))
        return max(gap for at, gap, _ in self.gaps if at - gap - 0.5 < arrival < at + 0.5)


repeaters = []


def watch():
    repeaters[:] = Repeater(lambda: time.sleep(0.005)), Repeater(lambda: commit(1))
    return []


def unwatch():
    """Returns the longest gaps since watch: between two ticks, and between two commits."""
    return [r.end() for r in repeaters]


def arrival():
    """Returns the longest gap between two ticks around the end of a move, after unwatch."""
    return [repeaters[0].longest_at_arrival()]


def spread(gibibytes):
    """Writes a page into every 4 MiB of a file of that size."""
    with open("/data/spread", "wb", buffering=0) as f:
        size, page = int(gibibytes) << 30, os.urandom(4096)
        os.posix_fallocate(f.fileno(), 0, size)
        for offset in range(0, size, 4 << 20):
            os.pwrite(f.fileno(), page, offset)
        os.fsync(f.fileno())
    return []


def change(mebibytes):
    """Gives a file of that size new content, in place."""
    fd, content = os.open("/data/changed", os.O_WRONLY | os.O_CREAT), os.urandom(1 << 20)
    for i in range(int(mebibytes)):
        os.write(fd, content[i:] + content[:i])
    os.fsync(fd)
    os.close(fd)
    return []


def write_unsynced(files, kibibytes):
    """Writes new files of that size without a sync, and returns the time. It then deletes them."""
    names, content = ["/data/unsynced-%d" % i for i in range(int(files))], os.urandom(int(kibibytes) << 10)
    start = time.monotonic()
    for name in names:
        with open(name, "wb") as f:
            f.write(content)
    took = time.monotonic() - start
    for name in names:
        os.remove(name)
    os.sync()
    return [took]


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            name, *arguments = line.decode().split()
            try:
                answer = json.dumps(globals()[name](*arguments))
            except Exception as error:
                answer = repr(error)
            self.wfile.write(answer.encode() + b"\n")


socketserver.ThreadingTCPServer(("", 8080), Handler).serve_forever()
