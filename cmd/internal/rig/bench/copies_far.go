package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// farMeasurement runs measure with one node here and room for another there. It returns one value for each
// of the figures.
func farMeasurement(measure func(ctx context.Context, s *swarm, there *env) ([]float64, error), figures ...figure) measurement {
	return measurement{Figures: figures, Run: func(ctx context.Context, e *env) (map[string]float64, error) {
		here, there, err := addDistantHosts(ctx, e, standbyRoundTrip)
		if err == nil {
			err = addMonitors(here)
		}
		if err != nil {
			return nil, err
		}
		out := map[string]float64{}
		return out, withSwarm(ctx, here, withoutTemplates, func(ctx context.Context, s *swarm) error {
			values, err := measure(ctx, s, there)
			if err != nil {
				return err
			}
			for i, f := range figures {
				out[f.Name] = values[i]
			}
			return nil
		})
	}}
}

const (
	standbyRoundTrip = 20 * time.Millisecond
	farTurns         = 15
)

// shipFarPair runs a Formfile twice on the first node: as "copied", with a standby on a second node
// there, and as rival, without copies. It returns the pack and the rival's ID.
func shipFarPair(ctx context.Context, s *swarm, there *env, formfile, rival string) (pack, rivalID string, err error) {
	if pack, err = s.buildApp(ctx, formfile); err != nil {
		return "", "", err
	}
	id, err := s.ship(ctx, pack, "copied")
	if err != nil {
		return "", "", err
	}
	if rivalID, err = s.ship(ctx, pack, rival, "--replicate", "off"); err != nil {
		return "", "", err
	}
	if err := s.startNode(ctx, there, 1); err != nil {
		return "", "", err
	}
	return pack, rivalID, errors.Join(s.nodes[0].awaitCopies(ctx, id, 1), s.awaitPack(ctx, pack))
}

// compareWithMirror lets the rival's QEMU mirror its volume to a qemu-nbd there.
func compareWithMirror(ctx context.Context, s *swarm, there *env) ([]float64, error) {
	_, id, err := shipFarPair(ctx, s, there, sqliteApp(1), "mirrored")
	if err != nil {
		return nil, err
	}
	vm, err := s.nodes[0].vmStatus(id)
	if err != nil {
		return nil, err
	}
	m, err := dialMonitor(filepath.Join(monitorDir(s.e), fmt.Sprint(vm.PID)))
	if err != nil {
		return nil, err
	}
	defer m.conn.Close()
	stop, err := startMirror(ctx, m, there)
	if err != nil {
		return nil, err
	}
	defer stop()
	growing, growingErr := s.compareCommits(ctx, "copied", "mirrored", growingLog, farTurns)
	reused, reusedErr := s.compareCommits(ctx, "copied", "mirrored", reusedLog, farTurns)
	return []float64{growing, reused}, errors.Join(growingErr, reusedErr, m.awaitMirror(ctx)) // a mirror that fails ends without a word
}

// startMirror returns when the volume's mirror is in step. stop ends its target.
func startMirror(ctx context.Context, m *monitor, there *env) (stop func(), err error) {
	type node struct {
		Name  string `json:"node-name"`
		Image struct {
			Size int64 `json:"virtual-size"`
		}
	}
	var nodes []node
	if err := m.run("query-named-block-nodes", nil, &nodes); err != nil {
		return nil, err
	}
	target := filepath.Join(there.Dir, "mirror.raw")
	err = os.WriteFile(target, nil, 0o600)
	for _, n := range nodes {
		if n.Name == guestwire.VolumesSerial {
			err = errors.Join(err, os.Truncate(target, n.Image.Size))
		}
	}
	if err != nil {
		return nil, err
	}
	const port = "10809"
	ctx, cancel := context.WithCancel(ctx)
	server := there.NetNS.Command(ctx, "qemu-nbd", "--format", "raw", "--discard", "unmap", "--bind", there.Address, "--port", port, target)
	server.Stderr = there.Log
	stop = func() {
		cancel()
		_ = server.Wait() // it was killed
	}
	if err = server.Start(); err == nil {
		err = pollUntil(ctx, "qemu-nbd", func() (bool, error) {
			listeners, err := there.NetNS.Output(ctx, "ss", "-Hltn", "sport", port)
			return listeners != "", err
		})
	}
	if err == nil {
		err = m.run("blockdev-add",
			object{"driver": "nbd", "node-name": "target", "discard": "unmap", "server": object{"type": "inet", "host": there.Address, "port": port}}, nil)
	}
	if err == nil {
		err = m.run("blockdev-mirror",
			object{"job-id": "mirror", "device": guestwire.VolumesSerial, "target": "target", "sync": "full", "copy-mode": "write-blocking"}, nil)
	}
	if err == nil {
		err = m.awaitMirror(ctx)
	}
	if err != nil {
		stop()
		return nil, err
	}
	return stop, nil
}

func monitorDir(e *env) string { return filepath.Join(e.Dir, "qemu") }

// addMonitors makes e's formd give each VM with a volume a second monitor. Its socket in monitorDir is
// named by QEMU's process ID.
func addMonitors(e *env) error {
	qemu, err := exec.LookPath("qemu-system-x86_64")
	if err != nil {
		return err
	}
	dir, bin := monitorDir(e), filepath.Join(e.Dir, "bin")
	script := fmt.Sprintf("#!/bin/sh\ncase \"$*\" in *serial=%s*) set -- \"$@\" -qmp \"unix:%s/$$,server=on,wait=off\" ;; esac\nexec %q \"$@\"\n",
		guestwire.VolumesSerial, dir, qemu)
	e.Environ = append(e.Environ, "PATH="+bin+":"+os.Getenv("PATH"))
	// QEMU runs as another user.
	return errors.Join(os.Chmod(e.Dir, 0o711), os.Mkdir(dir, 0o700), os.Chmod(dir, 0o733|os.ModeSticky),
		os.Mkdir(bin, 0o755), os.WriteFile(filepath.Join(bin, filepath.Base(qemu)), []byte(script), 0o755))
}

// monitor is a connection to QEMU's monitor.
type monitor struct {
	conn net.Conn
	in   *json.Decoder
}

type object = map[string]any

func dialMonitor(socket string) (*monitor, error) {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return nil, err
	}
	m := &monitor{conn, json.NewDecoder(conn)}
	if err := m.run("qmp_capabilities", nil, nil); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return m, nil
}

// run runs a command. result may be nil.
func (m *monitor) run(command string, arguments object, result any) error {
	request := object{"execute": command}
	if arguments != nil {
		request["arguments"] = arguments
	}
	err := errors.Join(m.conn.SetDeadline(time.Now().Add(time.Minute)), json.NewEncoder(m.conn).Encode(request))
	for err == nil {
		var answer struct{ Return, Error json.RawMessage } // the greeting and events have neither
		switch err = m.in.Decode(&answer); {
		case answer.Error != nil:
			err = errors.New(string(answer.Error))
		case answer.Return != nil && result != nil:
			return json.Unmarshal(answer.Return, result)
		case answer.Return != nil:
			return nil
		}
	}
	return fmt.Errorf("QEMU's %s: %w", command, err)
}

func (m *monitor) awaitMirror(ctx context.Context) error {
	return pollUntil(ctx, "QEMU's mirror", func() (bool, error) {
		var jobs []struct{ Ready bool }
		err := m.run("query-block-jobs", nil, &jobs)
		if err == nil && len(jobs) != 1 {
			err = errors.New("QEMU's mirror has ended")
		}
		return err == nil && jobs[0].Ready, err
	})
}

// postgresApp runs loadScript with PostgreSQL. With the variable PRIMARY it is a standby of that instance
// instead. It needs no base backup for that, because both begin with the pack's cluster.
const postgresApp = `NAME postgres
MEM 512M
INSTALL postgresql-15 python3-psycopg2
RUN cd /etc/postgresql/15/main && sed -i "1i host replication postgres all trust" pg_hba.conf && printf "listen_addresses = '*'\nssl = off\n" >conf.d/bench.conf
COPY load.py /app/
VOLUME /var/lib/postgresql 1G
USER postgres
EXPOSE 5432
HEALTHCHECK --interval=1s TCP 8080
ENTRYPOINT cd ~/15/main && if [ -n "$PRIMARY" ]; then touch standby.signal && echo "primary_conninfo = 'host=$PRIMARY'" >>postgresql.auto.conf; fi && pg_ctlcluster 15 main start && exec python3 /app/load.py "postgres${PRIMARY:+-standby}"
`

// compareWithPostgres gives the rival a synchronous standby of PostgreSQL's own, in a VM there.
func compareWithPostgres(ctx context.Context, s *swarm, there *env) ([]float64, error) {
	pack, _, err := shipFarPair(ctx, s, there, postgresApp, "primary")
	if err != nil {
		return nil, err
	}
	if _, err := s.ship(ctx, pack, "standby", "--replicate", "off", "--label", "node=n1", "--env", "PRIMARY=primary"); err != nil {
		return nil, err
	}
	a := s.openApp(ctx, "primary")
	a.ask("sql alter system set synchronous_standby_names = '*'", 0)
	a.ask("sql select pg_reload_conf()::int", 1)
	err = pollUntil(ctx, "PostgreSQL's standby", func() (bool, error) {
		return a.ask("sql select count(*) from pg_stat_replication where sync_state = 'sync' and state = 'streaming'", 1)[0] == 1 || a.err != nil, nil
	})
	if err := errors.Join(err, a.close()); err != nil {
		return nil, err
	}
	ratio, err := s.compareCommits(ctx, "copied", "primary", "", farTurns)
	return []float64{ratio}, err
}
