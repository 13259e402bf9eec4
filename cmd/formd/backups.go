package main

import (
	"github.com/formthefog/formation/internal/node/backuphost"
)

func (d *formd) openBackups() (err error) {
	d.backups, err = backuphost.New(backuphost.Config{
		Settings: d.cfg, Key: d.id.Key, State: d.state, Planner: d.rec, VMs: d.sharedVMs(), Secrets: d.secrets, Store: d.store,
		CheckPackUse: d.guard.CheckUse, Terms: d.terms, Record: d.recorder.Record, Logger: d.log.With("part", "backups"),
	})
	return err
}
