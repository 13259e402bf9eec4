#!/bin/sh
# With the argument serve, runs PostgreSQL and a web server. Without, answers one request on its standard streams.
set -eu
bin=/usr/lib/postgresql/15/bin

if [ "${1-}" = serve ]; then
	data=/var/lib/postgresql/15/main
	rm -f $data/postmaster.pid # after a power cut, another process may have that number
	(
		until $bin/pg_isready -q; do sleep 0.5; done
		exec socat TCP6-LISTEN:8080,fork,reuseaddr "EXEC:sh $0"
	) &
	exec $bin/postgres -D $data -c config_file=/etc/postgresql/15/main/postgresql.conf
fi

answer() {
	printf 'HTTP/1.0 %s\r\nContent-Length: %d\r\n\r\n%s' "$1" "${#2}" "$2"
	exit
}

read -r method path _ || exit 0 # a check of the port sends nothing
while read -r header && [ "${#header}" -gt 1 ]; do :; done
n=${path#/rows/}
case $method:$n in
*: | *:*[!0-9]*) answer '404 Not Found' 'use /rows/NUMBER' ;;
POST:*) query="insert into rows values ($n) on conflict do nothing" ;;
*) query="select string_agg((n is not null)::int::text, '' order by i) from generate_series(0, $n - 1) i left join rows on n = i" ;;
esac
body=$($bin/psql -Atqc "$query" 2>&1) || answer '500 Internal Server Error' "$body"
answer '200 OK' "$body"
