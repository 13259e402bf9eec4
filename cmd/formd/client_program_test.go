package main

import (
	"bytes"
	"context"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
)

// shipBackUpAndRestore is a whole front end: it needs nothing but the client. use runs the app.
func shipBackUpAndRestore(ctx context.Context, cfg verbs.Config, pack cid.Cid, use func(id string)) (done restore.Result, err error) {
	c, err := verbs.Dial(ctx, cfg)
	if err != nil {
		return done, err
	}
	defer c.Close()
	shipped, err := ship.Run(ctx, c, ship.Request{Pack: pack, Name: "db", Secrets: []edit.Secret{{Name: "PASSWORD", Value: []byte("tulip-42")}}})
	if err == nil {
		err = await.Ready(ctx, c, shipped.ID, await.Release{Pack: pack.String()})
	}
	if err != nil {
		return done, err
	}
	use(shipped.ID)
	var file bytes.Buffer
	if _, err := backups.Create(ctx, c, backups.Request{Instance: verbs.Ref{Name: "db"}, To: &file}); err != nil {
		return done, err
	}
	key, err := c.Key()
	if err != nil {
		return done, err
	}
	b, err := restore.OpenBackup(&file, "the backup", key)
	if err != nil {
		return done, err
	}
	return restore.Run(ctx, c, b, restore.Target{Name: "copy"})
}
