#!/usr/bin/env bash
# SQLite 3.40.1 (Debian 12): a strictly read-only reader fails on a WAL that has a header but no frames.
#
# SQLite syncs the 32-byte header of a new WAL before it writes the first frame, so a writer that is killed in between
# leaves such a file, and the database is intact. A reader with `readonly_shm=1` retries for about ten seconds and then
# fails with "locking protocol", although no other process is running. It accepts an empty WAL, and a reader that may
# write to the -shm file accepts both.
cd "$(dirname "$0")"
packages=(sqlite3=3.40.1-2+deb12u2 libsqlite3-0=3.40.1-2+deb12u2)
. ./hosts.sh
cd "$folder"

sqlite3 data.db 'PRAGMA journal_mode = WAL; CREATE TABLE t (x); INSERT INTO t VALUES (42)' >/dev/null
sqlite3 data.db '.dbconfig no_ckpt_on_close on' 'BEGIN; INSERT INTO t VALUES (43); COMMIT' >/dev/null
query() { # query WAL_BYTES OPTIONS: read a copy whose second transaction stopped after that many bytes
  for suffix in '' -wal -shm; do cp "data.db$suffix" "copy.db$suffix"; done
  truncate -s "$1" copy.db-wal
  { sqlite3 "file:copy.db?$2" 'SELECT max(x) FROM t' 2>&1 || true; } | grep -o '42\|locking protocol'
}
expect 'empty WAL, read-only index' "$(query 0 'mode=ro&readonly_shm=1')" 42
expect 'header only, writable index' "$(query 32 'mode=ro')" 42
expect 'header only, read-only index' "$(query 32 'mode=ro&readonly_shm=1')" 'locking protocol'
