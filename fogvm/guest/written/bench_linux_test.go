package written

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const benchFiles = 100_000

func makeMany(b *testing.B, folder string, perFolder int) {
	for i := range benchFiles {
		sub := fmt.Sprintf("%s/%d", folder, i/perFolder)
		if i%perFolder == 0 {
			check(b, os.MkdirAll(sub, 0o755))
		}
		check(b, os.WriteFile(fmt.Sprintf("%s/%d", sub, i), fmt.Appendf(nil, "%1000d", i), 0o644))
	}
}

// BenchmarkBoot measures this package's share of the time in which an app with 100,000 files is down: from the stop of
// its programs until they start again. The files are in memory, so no reading of a disk counts.
func BenchmarkBoot(b *testing.B) {
	chown := func(m *machine) {
		check(m.t, filepath.WalkDir(m.root, func(name string, _ fs.DirEntry, err error) error {
			return errors.Join(err, os.Lchown(name, 1000, 1000))
		}))
	}
	for _, c := range []struct {
		name         string
		packed       bool // the pack has the files
		isNewLayer   bool // with each update
		start, serve func(*machine)
	}{
		{name: "uploads in one folder", serve: func(m *machine) { makeMany(b, m.root+"/app/uploads", benchFiles) }},
		{name: "uploads in many folders", serve: func(m *machine) { makeMany(b, m.root+"/app/uploads", 10) }},
		{name: "start-up files", start: func(m *machine) { makeMany(b, m.root+"/app/modules", 10) }},
		{name: "copies of a layer that stays", packed: true, start: chown},
		{name: "copies of a layer that changes", packed: true, isNewLayer: true, start: chown},
	} {
		b.Run(c.name, func(b *testing.B) {
			for _, verb := range []string{"restart", "update"} {
				b.Run(verb, func(b *testing.B) {
					m := newMachine(b, needMounts(b))
					var packs [2]Pack
					var modules Layer
					for i := range packs {
						if i == 0 || c.isNewLayer {
							modules = m.newLayer(func(folder string) {
								if c.packed {
									makeMany(b, folder+"/app/modules", 10)
								}
							})
						}
						packs[i] = packOf(m.build(fmt.Sprintf("put app/main v%d; put app/uploads/0/.keep ''", i)).Layers[0], modules)
					}
					if verb == "restart" {
						packs[1] = packs[0]
					}
					m.boot(packs[0])
					if c.start != nil {
						c.start(m)
					}
					m.becomeReady()
					if c.serve != nil {
						c.serve(m)
					}
					measureBoots(b, m, packs)
				})
			}
		})
	}
}

// measureBoots boots the packs in turn. It also reports the processor time, which other load does not change.
func measureBoots(b *testing.B, m *machine, packs [2]Pack) {
	var used time.Duration
	measure := func(do func()) {
		var before, after unix.Timespec
		b.StartTimer()
		check(b, unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &before))
		do()
		check(b, unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &after))
		b.StopTimer()
		used += time.Duration(after.Nano() - before.Nano())
	}
	b.ResetTimer()
	for i := range b.N {
		pack := packs[(i+1)%2]
		measure(func() {
			check(b, m.disk.Record(true))
			m.level()
		})
		m.cutPower()
		m.mountPack(pack)
		measure(func() {
			_, err := Fit(m.home, pack)
			check(b, err)
			m.mountRoot(pack)
			m.disk, _, err = Begin(m.home, m.setup)
			check(b, err)
			check(b, m.disk.StartPrograms(m.user))
			m.level()
		})
		m.becomeReady()
	}
	b.ReportMetric(used.Seconds()*1000/float64(b.N), "cpu-ms/op")
}
