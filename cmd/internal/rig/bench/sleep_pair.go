package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing/fstest"
	"time"
)

// pairPack runs Redis as "db". As "web", it serves a page that asks that database if its path is /db.
var pairPack = fstest.MapFS{
	"Formfile": {Data: []byte(`NAME web
INSTALL redis-server socat
INIT agent
REPLICAS 1
SLEEP 10s
EXPOSE 8080
COPY page /app/
ENTRYPOINT ["sh", "-c", "[ -z $IS_DB ] || exec redis-server --port 8080 --protected-mode no; exec socat TCP-LISTEN:8080,fork 'EXEC:bash /app/page'"]
`)},
	"page": {Data: []byte(`set -e
read -r _ path _ && read -r
if [ "$path" = /db ]; then exec 3<>/dev/tcp/db/8080; echo INCR visits >&3; read -r <&3; [[ $REPLY = :* ]]; fi
echo hello from web
`)},
}

// benchSleepingPair compares a page that wakes an app and its database with one that wakes only the app.
func benchSleepingPair(ctx context.Context, e *env) (_ map[string]float64, err error) {
	node, o, err := startOwnedHost(ctx, e, "node")
	source := filepath.Join(e.Dir, "pair")
	if err = cmp.Or(err, os.CopyFS(source, pairPack)); err != nil {
		return nil, err
	}
	db, dbErr := o.lastLine(ctx, "ship", source, "--wait", "--name", "db", "--env", "IS_DB=1")
	web, webErr := o.lastLine(ctx, "ship", source, "--wait")
	forward := o.command(ctx, "forward", "0:8080", "web", "--via", "stream")
	out, err := forward.StdoutPipe()
	if err = cmp.Or(dbErr, webErr, err, forward.Start()); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, forward.Process.Signal(os.Interrupt), forward.Wait()) }()
	var address string
	if _, err := fmt.Fscan(out, &address); err != nil {
		return nil, err
	}
	seconds := map[string][]float64{}
	var memory []float64
	for range 5 {
		for _, path := range []string{"/db", "/"} {
			err := pollUntil(ctx, "both to sleep", func() (bool, error) {
				a, webErr := node.vmStatus(web)
				b, dbErr := node.vmStatus(db)
				return a.Asleep && b.Asleep && a.PID+b.PID == 0, errors.Join(webErr, dbErr)
			})
			asleep, asleepErr := node.memoryOf(web)
			began := time.Now()
			err = cmp.Or(err, getPageAt(ctx, address, path))
			seconds[path] = append(seconds[path], time.Since(began).Seconds())
			awake, awakeErr := node.memoryOf(web)
			if err = cmp.Or(err, asleepErr, awakeErr); err != nil {
				return nil, err
			}
			memory = append(memory, asleep/awake)
		}
	}
	e.logf("sleeping pair: first page after %.2f s, and with the database after %.2f s", seconds["/"], seconds["/db"])
	return map[string]float64{"pair-wake-ratio": median(seconds["/db"]) / median(seconds["/"]), "pair-sleep-memory-ratio": median(memory)}, nil
}

func (h *vmHost) memoryOf(instance string) (float64, error) {
	s, err := h.vmStatus(instance)
	if err != nil {
		return 0, err
	}
	return memoryOfVM(s)
}
