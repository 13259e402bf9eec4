package main

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	storerun "github.com/formthefog/formation/store/run"
)

// backupRounds are what a database does before each of two backups. The second adds a tenth to the
// rows, and changes 150 of them all over the table.
var backupRounds = []string{
	`create table orders (id integer primary key, customer, note); create index by_customer on orders (customer);` + insertOrders(300_000),
	insertOrders(30_000) + `update orders set note = upper(note) where id % 2000 = 0;`,
}

func insertOrders(n int) string {
	return fmt.Sprintf(`with recursive counted(i) as (select 1 union all select i + 1 from counted where i < %d)
		insert into orders (customer, note) select abs(random()) %% 50000, printf('order %%s, %%0200d', hex(randomblob(24)), i) from counted;`, n)
}

// benchBackups backs the volume of a guest with SQLite up twice, and lets restic back up the same disk
// image at the same moments. Both write to a folder. Our time includes the checkpoint.
func benchBackups(ctx context.Context, e *env) (map[string]float64, error) {
	vm, err := exampleVM(ctx, e)
	if err != nil {
		return nil, err
	}
	vm.VolumeBytes, vm.Guest.Volumes = 1<<30, []storerun.Volume{{Path: "/data", Bytes: 1 << 30}}
	ours, theirs, vms := filepath.Join(e.Dir, "ours"), filepath.Join(e.Dir, "restic"), filepath.Join(e.Dir, "vms")
	restic := func(args ...string) error {
		cmd := exec.CommandContext(ctx, "restic", append([]string{"--quiet", "--repo", theirs, "--cache-dir", theirs + "-cache"}, args...)...)
		cmd.Env, cmd.Stderr = append(os.Environ(), "RESTIC_PASSWORD=bench"), e.Log
		return cmd.Run()
	}
	if err := errors.Join(os.Mkdir(ours, 0o700), restic("init")); err != nil {
		return nil, err
	}
	out := map[string]float64{}
	err = withManager(ctx, e, vms, func(ctx context.Context, m *vmhost.Manager) error {
		if _, err := syncVM(ctx, m, vm, func(s vmspec.Status) bool { return s.Ready }); err != nil {
			return err
		}
		for round, sql := range backupRounds {
			const script = `import os, sqlite3, sys; sqlite3.connect("/data/db").executescript(sys.argv[1]); os.sync()`
			if err := inGuest(ctx, m, vm.ID, io.Discard, "python3", "-c", script, sql); err != nil {
				return err
			}
			ourBytes, ourTime, ourErr := measureBackup(ours, func() error { return backUpVolumes(ctx, m, vm.ID, fmt.Sprint("round-", round), ours) })
			theirBytes, theirTime, theirErr := measureBackup(theirs, func() error { return restic("backup", filepath.Join(vms, ".volumes", vm.ID, "disk.raw")) })
			if err := errors.Join(ourErr, theirErr); err != nil {
				return err
			}
			e.logf("backup %d: %.1f MiB in %.2f s; restic: %.1f MiB in %.2f s", round+1, ourBytes/(1<<20), ourTime, theirBytes/(1<<20), theirTime)
			out["backup-second-size-ratio"], out["backup-second-time-ratio"] = ourBytes/theirBytes, ourTime/theirTime
		}
		return nil
	})
	return out, err
}

func backUpVolumes(ctx context.Context, m *vmhost.Manager, id, checkpoint, dir string) error {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	s := series.Series{Place: place.Folder{Dir: dir}, Owner: stmt.KeyOf(key), Instance: id, Key: series.DeriveKey(key, id)}
	var open vmhost.OpenCheckpoint
	_, err := s.Write(ctx, key, false, func(since string) (from series.Source, err error) {
		if err = m.TakeCheckpoint(ctx, id, checkpoint, ""); err == nil {
			open, err = m.OpenCheckpoint(ctx, id, checkpoint, since)
		}
		from.Name, from.Checkpoint, from.Disks[series.VolumesDisk] = "db", checkpoint, open.Volumes
		return from, err
	})
	return errors.Join(err, open.Close(), s.Prune(ctx, stmt.KeyOf(key), series.Keep{Last: len(backupRounds)}))
}

// measureBackup returns the bytes that backUp adds to a folder, and the seconds that it takes.
func measureBackup(dir string, backUp func() error) (bytes, seconds float64, err error) {
	add := func(sign float64) error {
		return filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
			if err == nil && info.Mode().IsRegular() {
				bytes += sign * float64(info.Size())
			}
			return err
		})
	}
	if err := add(-1); err != nil {
		return 0, 0, err
	}
	start := time.Now()
	err = backUp()
	seconds = time.Since(start).Seconds()
	err = errors.Join(err, add(1))
	return bytes, seconds, err
}
