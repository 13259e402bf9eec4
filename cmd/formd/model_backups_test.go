package main_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/project/projectbackup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
)

const backupPlace = "nightly"

func (f *form) scheduleBackups() error {
	return f.setSchedule(backups.ScheduleRequest{Place: place.Address{To: backupPlace}, SameDisk: true})
}

func (f *form) changeSchedule() error { return f.setSchedule(backups.ScheduleRequest{}) }

func (f *form) tryAnotherPlace() error {
	return requireRefusal(f.setSchedule(backups.ScheduleRequest{Place: place.Address{To: "weekly"}}), "on the same disk")
}

func (f *form) setSchedule(r backups.ScheduleRequest) error {
	r.Every = time.Duration(f.n) * time.Hour
	if !isProject(f.app) {
		_, err := backups.SetSchedule(f.ctx, f.client, f.instance, r)
		return err
	}
	p, err := projectbackup.Load(f.ctx, f.client, f.project())
	if err == nil {
		_, err = p.Set(f.ctx, r)
	}
	return err
}

func (f *form) backUpOnNode() error {
	if err := f.scheduleBackups(); err != nil {
		return err
	}
	i, err := f.client.FindWhole(f.ctx, refOf(f.app))
	if err != nil {
		return err
	}
	made, err := backups.RunNow(f.ctx, f.client, i, -1, false)
	if err == nil {
		f.swarm.nodeBackups[f.app] = made[0].Requested
	}
	return err
}

func (f *form) backupFile() string { return filepath.Join(f.swarm.dir, f.app+".backup") }

func (f *form) backUp() error {
	var file bytes.Buffer
	if _, err := backups.Create(f.ctx, f.client, backups.Request{Instance: refOf(f.app), To: &file}); err != nil {
		return err
	}
	delete(f.swarm.nodeBackups, f.app)
	return os.WriteFile(f.backupFile(), file.Bytes(), 0o600)
}

func (f *form) restore() error {
	if id := f.swarm.nodeBackups[f.app]; id != "" {
		return f.restoreFromPlace(id)
	}
	file, err := os.Open(f.backupFile())
	if err != nil {
		return err
	}
	defer file.Close()
	b, err := restore.OpenBackup(file, "the backup", keyOf(f.kit))
	if err == nil {
		_, err = restore.Run(f.ctx, f.client, b, restore.Target{Command: "form restore"})
	}
	return err
}

func (f *form) restoreFromPlace(id string) error {
	list, err := backups.ListIn(f.ctx, place.Address{To: filepath.Join(f.swarm.dir, "nas", backupPlace)}, keyOf(laptop)) // another key would find none
	if err != nil {
		return err
	}
	defer list.Close()
	to := restore.Target{Command: "form restore"}
	if isProject(f.app) {
		p, err := projectbackup.PlanRestore(f.ctx, f.client, projectbackup.RestoreRequest{Project: f.project(), From: list, Backups: []string{id}, Target: to})
		if err != nil {
			return err
		}
		_, err = p.Apply(f.ctx)
		return errors.Join(err, p.Close())
	}
	chosen, err := list.Newest(id)
	if err != nil {
		return err
	}
	b, err := list.Download(f.ctx, chosen, f.client.PackStore())
	if err != nil {
		return err
	}
	p, err := restore.PlanScheduled(f.ctx, f.client, b, to)
	if err == nil {
		_, err = restore.Apply(f.ctx, f.client, p)
	}
	return errors.Join(err, b.Close())
}
