// Command fixture writes volumes and a backup; make.sh compiles it within an older commit.
// The VM is fake. Its rows are bytes on its disks, 16 KiB apart.
package main

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"io"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/formthefog/formation/cmd/form/internal/backup"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/store/run"
)

var (
	ctx   = context.Background()
	owner = stmt.KeyOf(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, ed25519.SeedSize)))
)

func must(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func insert(disk string, upTo int64) {
	f, err := os.OpenFile(disk, os.O_WRONLY, 0)
	must(err)
	for i := range upTo {
		_, err := f.WriteAt([]byte{'r'}, i<<14)
		must(err)
	}
	must(f.Close())
}

func writePack(w io.Writer) error {
	car, err := os.ReadFile(os.Args[3])
	if err == nil {
		_, err = w.Write(car)
	}
	return err
}

func main() {
	must(os.Chdir(os.Args[1]))
	m, err := fogvm.New(fogvm.Config{Dir: "vms", Driver: fogvm.DriverFake, Logger: slog.New(slog.DiscardHandler)})
	must(err)
	go func() { must(m.Run(ctx)) }()
	vm := fogvm.VM{ID: "web-0", OwnerKey: owner.String(), Run: true, Kernel: "k", Initrd: "i", Lowers: []string{"l"},
		VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: fogvm.MinDisk, VolumeBytes: fogvm.MinDisk}
	vm.Guest.Volumes = []run.Volume{{Path: "/data", Bytes: fogvm.MinDisk}}
	start := func(disk string) {
		vm.Incarnation, vm.Restart = disk, vm.Restart+1
		must(m.Sync(ctx, []fogvm.VM{vm}))
		for s := m.List()[0]; !s.Ready || s.Restart != vm.Restart; s = m.List()[0] {
			<-m.Changed()
		}
	}
	const volumes = "vms/.volumes/web-0/disk.raw"
	start("first")
	insert("vms/web-0/disk.raw", 2)
	insert(volumes, 5)
	must(m.TakeCheckpoint(ctx, vm.ID, "five", ""))
	insert(volumes, 9)
	must(m.TakeCheckpoint(ctx, vm.ID, "nine", ""))
	insert(volumes, 14)
	must(m.ReturnTo(vm.ID, "nine"))
	start("second")
	insert(volumes, 11)

	f, err := os.Create("backup")
	must(err)
	writeBackup(f, m, backup.Manifest{Name: "web", Made: time.Now().UTC(), Pack: os.Args[2], Replicas: 1})
	must(f.Close())
}
