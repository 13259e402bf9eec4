package main

import (
	"bytes"
	"context"

	"github.com/ipfs/go-cid"

	verbs "github.com/formthefog/formation/internal/owner/client"
)

// shipBackUpAndRestore is a whole front end: it needs nothing but the client. use runs the app.
func shipBackUpAndRestore(ctx context.Context, cfg verbs.Config, pack cid.Cid, use func(id string)) (done verbs.Restored, err error) {
	c, err := verbs.Dial(ctx, cfg)
	if err != nil {
		return done, err
	}
	defer c.Close()
	shipped, err := c.Ship(ctx, verbs.ShipRequest{Pack: pack, Name: "db", Secrets: []verbs.Secret{{Name: "PASSWORD", Value: []byte("tulip-42")}}})
	if err == nil {
		err = c.WaitReady(ctx, shipped.ID, verbs.Ready{Pack: pack.String()})
	}
	if err != nil {
		return done, err
	}
	use(shipped.ID)
	var file bytes.Buffer
	if _, err := c.Backup(ctx, verbs.BackupRequest{Instance: verbs.Ref{Name: "db"}, To: &file}); err != nil {
		return done, err
	}
	key, err := c.Key()
	if err != nil {
		return done, err
	}
	b, err := verbs.OpenBackup(&file, "the backup", key)
	if err != nil {
		return done, err
	}
	return c.Restore(ctx, b, verbs.RestoreTarget{Name: "copy"})
}
