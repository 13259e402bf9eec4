package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

type fioLoad struct{ name, options string }

func (l fioLoad) figure() string { return "load-fio-" + l.name + "-ratio" }

var fioLoads = []fioLoad{
	{"read", "rw=randread bs=4k iodepth=1 size=128m"},
	{"read-32", "rw=randread bs=4k iodepth=32 size=128m"},
	{"cold-32", "rw=randread bs=4k iodepth=32"},
	{"write", "rw=randwrite bs=4k iodepth=1"},
	{"write-32", "rw=randwrite bs=4k iodepth=32"},
	{"commit", "rw=write bs=4k iodepth=1 fsync=1"},
	{"bulk-read", "rw=read bs=1m iodepth=4 size=128m"},
	{"bulk-write", "rw=write bs=1m iodepth=4 fsync=128"},
	{"scattered", "rw=randwrite bs=4k iodepth=32 offset=2g size=16g"},
}

func fioFigures() (list []figure) {
	for _, l := range fioLoads {
		list = append(list, figure{Name: l.figure(), Unit: "x", Target: 1})
	}
	return list
}

// benchFio lets our NBD server, with its log of writes, take turns with qemu-nbd.
func benchFio(ctx context.Context, e *env) (map[string]float64, error) {
	program, ours, theirs := filepath.Join(e.Dir, "standalone"), filepath.Join(e.Dir, "ours"), filepath.Join(e.Dir, "theirs")
	if err := runIn(ctx, ".", "go", "build", "-o", program, "./fogvm/vmhost/internal/logged/standalone"); err != nil {
		return nil, err
	}
	for disk, argv := range map[string][]string{
		ours:   {program, ours + ".sock", ours},
		theirs: {"qemu-nbd", "--persistent", "--shared=4", "--format=raw", "--cache=writeback", "--socket", theirs + ".sock", theirs},
	} {
		server := exec.CommandContext(ctx, argv[0], argv[1:]...)
		if err := errors.Join(runIn(ctx, ".", "truncate", "-s", "18G", disk), server.Start()); err != nil {
			return nil, err
		}
		e.atEnd(func() error { endProcess(server, 0); return nil })
		err := pollUntil(ctx, argv[0], func() (bool, error) { return unix.Access(disk+".sock", unix.F_OK) == nil, nil })
		if err == nil {
			_, err = fioLoad{"fill", "rw=write bs=1m iodepth=4 time_based=0 runtime=0"}.run(ctx, disk)
		}
		if err != nil {
			return nil, err
		}
	}
	values := map[string]float64{}
	for _, l := range fioLoads {
		var ratios []float64
		for len(ratios) < 3 && e.Wanted.MatchString(l.figure()) {
			our, ourErr := l.run(ctx, ours)
			their, err := l.run(ctx, theirs)
			if err := errors.Join(ourErr, err); err != nil {
				return values, err
			}
			e.logf("fio %s: %.0f and %.0f a second", l.name, our, their)
			ratios = append(ratios, our/their)
			values[l.figure()] = median(ratios)
		}
	}
	return values, nil
}

// run returns the operations a second.
func (l fioLoad) run(ctx context.Context, disk string) (float64, error) {
	f, err := os.Open(disk)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	if strings.HasPrefix(l.name, "cold") {
		err = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	} else { // a host may evict idle pages
		_, err = io.Copy(io.Discard, io.NewSectionReader(f, 1<<30, 128<<20))
	}
	args := []string{"--output-format=json", "--name=x", "--ioengine=nbd", "--uri=nbd+unix:///?socket=" + disk + ".sock"}
	for option := range strings.FieldsSeq("offset=1g size=512m time_based=1 runtime=1 norandommap=1 randrepeat=0 thread=1 " + l.options) {
		args = append(args, "--"+option)
	}
	out, fioErr := exec.CommandContext(ctx, "fio", args...).Output()
	var result struct {
		Jobs [1]struct{ Read, Write struct{ IOPS float64 } }
	}
	if err := errors.Join(err, fioErr, f.Sync(), json.Unmarshal(out[max(0, bytes.IndexByte(out, '{')):], &result)); err != nil {
		return 0, fmt.Errorf("fio %s: %w", l.name, err)
	}
	return result.Jobs[0].Read.IOPS + result.Jobs[0].Write.IOPS, nil
}
