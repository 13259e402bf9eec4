package written

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/internal/codes"
)

// modelPaths are few, so that the app and the packs meet often. d is a file or a folder.
var modelPaths = []string{"a", "b\xff", "d", "d/a", "d/b"}

// model knows what an app has done, and nothing of the record. Each write has a content of its own.
type model struct {
	*machine
	files  view // of the present pack
	writes int
	// data has the files that the app has written once it was ready, under their present names.
	data view
	// touched has the paths that the app has written to or deleted. mayBeData has those that may cause a refusal.
	touched, mayBeData map[string]bool
	// movedIn has the run in which the app has last renamed a file to each path.
	movedIn    map[string]*Disk
	isStarting bool
}

// isOwn reports whether the app has written a text. Those of a pack begin with a small letter.
func isOwn(text string) bool { return text != "" && text[0] < 'a' }

func areRelated(a, b string) bool { return isWithin(a, []string{b}) || isWithin(b, []string{a}) }

func hasRelated[V any](names map[string]V, name string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(names)), func(other string) bool { return areRelated(name, other) })
}

func drawFiles(t *rapid.T, before view) view {
	files := view{}
	for _, name := range modelPaths {
		choices := []string{before[name], before[name], before[name], "", "v1", "v2", "long"}
		if text := rapid.SampledFrom(choices).Draw(t, "pack "+name); text != "" && files[path.Dir(name)] == "" {
			files[name] = text
		}
	}
	return files
}

func (m *model) buildFrom(files view) Pack {
	return packOf(m.newLayer(func(folder string) {
		for name, text := range files {
			file := filepath.Join(folder, name)
			check(m.t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o644)))
		}
	}))
}

func (m *model) file(name string) string { return filepath.Join(m.root, name) }

func (m *model) remove(name string) {
	for shown := range m.view() {
		if isWithin(shown, []string{name}) {
			m.touched[shown] = true
			delete(m.data, shown)
		}
	}
	m.touched[name] = true
	if err := os.RemoveAll(m.file(name)); !isAbsent(err) {
		check(m.t, err)
	}
}

// makeRoom makes a file possible at a path.
func (m *model) makeRoom(name string) {
	if info, err := os.Lstat(m.file(name)); err == nil && info.IsDir() {
		m.remove(name)
	}
	if _, isFile := m.view()[path.Dir(name)]; isFile {
		m.remove(path.Dir(name))
	}
	check(m.t, os.MkdirAll(filepath.Dir(m.file(name)), 0o755))
}

func (m *model) noteWrite(name, text string, isData bool) {
	m.touched[name] = true
	delete(m.data, name)
	if isData || !m.isStarting {
		m.data[name] = text
	}
	// On a disk with data, a start-up may write data under a new name.
	// A file at a path that the pack lacks may be the key to later data.
	m.mayBeData[name] = m.mayBeData[name] || !m.isStarting || m.disk.hadData || m.files[name] == ""
}

func (m *model) write(t *rapid.T) {
	name := rapid.SampledFrom(modelPaths).Draw(t, "path")
	m.makeRoom(name)
	m.writes++
	text := fmt.Sprintf("%c%d", 'A'+m.writes/10, m.writes%10) // as long as most files of a pack
	isData := m.data[name] != ""
	if rapid.Bool().Draw(t, "by rename") {
		isData = isData && m.movedIn[name] != m.disk // no trace of the move is left; see the package's comment
		check(t, errors.Join(os.WriteFile(m.file("new"), []byte(text), 0o644), os.Rename(m.file("new"), m.file(name))))
	} else {
		check(t, os.WriteFile(m.file(name), []byte(text), 0o644))
	}
	m.noteWrite(name, text, isData)
}

func (m *model) rename(t *rapid.T) {
	from, to := rapid.SampledFrom(modelPaths).Draw(t, "from"), rapid.SampledFrom(modelPaths).Draw(t, "to")
	text, isData := m.view()[from], m.data[from] != ""
	if areRelated(from, to) || !isOwn(text) {
		t.Skip("the app renames only its own files")
	}
	m.makeRoom(to)
	check(t, os.Rename(m.file(from), m.file(to)))
	delete(m.data, from)
	m.touched[from], m.movedIn[to] = true, m.disk
	m.noteWrite(to, text, isData)
}

func (m *model) chown(t *rapid.T) {
	check(t, filepath.WalkDir(m.root, func(name string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Lchown(name, 1000, 1000))
	}))
}

// end stops the guest in one of the ways, and reports whether its record is complete.
func (m *model) end(t *rapid.T) (isOrderly bool) {
	if rapid.IntRange(0, 3).Draw(t, "power cut") < 3 {
		m.stop()
		return true
	}
	if m.isStarting {
		maps.Copy(m.mayBeData, m.touched)
	}
	m.cutPower()
	return false
}

func (m *model) restart(t *rapid.T) {
	shown, before := m.view(), m.describe()
	m.end(t)
	if rapid.IntRange(0, 7).Draw(t, "record lost") < 7 {
		m.bootAgain(t, before)
		return
	}
	// Fit cannot tell that the pack is the same, so a folder without files may make way. All files count as data.
	check(t, os.Remove(filepath.Join(m.home, recordFile)))
	maps.Copy(m.mayBeData, m.touched)
	if conflicts := m.boot(m.pack); conflicts != nil {
		t.Fatalf("the present pack is refused: %v", conflicts)
	}
	m.isStarting = true
	now := m.view()
	for name, text := range shown {
		if isOwn(text) && now[name] != text {
			t.Fatalf("%q has lost %q with the record", name, text)
		}
	}
}

func (m *model) bootAgain(t *rapid.T, before view) {
	if conflicts := m.boot(m.pack); conflicts != nil {
		t.Fatalf("the present pack is refused: %v", conflicts)
	}
	m.isStarting = true
	if now := m.describe(); !maps.Equal(now, before) {
		t.Fatalf("the same pack finds %q, want %q", now, before)
	}
}

func (m *model) ship(t *rapid.T) {
	files := drawFiles(t, m.files)
	changes := map[string]bool{}
	for _, name := range modelPaths {
		if files[name] != m.files[name] {
			changes[name] = true
		}
	}
	next, shown, before := m.buildFrom(files), m.view(), m.describe()
	foreseen, wasReady := m.askForConflicts(next), !m.isStarting
	isOrderly := m.end(t)
	if rapid.Bool().Draw(t, "Fit is interrupted") {
		m.interruptFit(next, rapid.IntRange(0, 3).Draw(t, "steps"))
	}
	m.setup.RefusesConflicts = rapid.Bool().Draw(t, "refuses conflicts")
	conflicts := []string(m.boot(next))
	isRefused := conflicts != nil
	if !isRefused {
		conflicts = m.hidden
	}
	if isOrderly && wasReady && !slices.Equal(conflicts, foreseen) {
		t.Fatalf("the old guest has found the conflicts %q, and the new one %q", foreseen, conflicts)
	}
	hidden := map[string]bool{}
	for _, name := range conflicts {
		hidden[name[1:]] = true
		hasCause := slices.ContainsFunc(modelPaths, func(other string) bool { return m.mayBeData[other] && areRelated(other, name[1:]) })
		if (isOrderly || isRefused) && !(hasCause && hasRelated(changes, name[1:])) {
			t.Fatalf("%q is a conflict without data, or without a change", name)
		}
	}
	if isRefused {
		m.bootAgain(t, before)
		return
	}
	m.isStarting = true
	if !isOrderly { // the record may lack the copies of files that the pack has lost
		for name := range changes {
			if files[name] == "" {
				m.touched[name], m.mayBeData[name] = true, true
			}
		}
	}
	m.files = files
	now := m.view()
	for _, name := range modelPaths {
		switch isNew := changes[name] && files[name] != ""; {
		case hasRelated(hidden, name):
		case isNew || !hasRelated(m.touched, name):
			if now[name] != files[name] {
				t.Fatalf("%q has %q, but the pack has %q", name, now[name], files[name])
			}
		case isOwn(shown[name]) && !hasRelated(changes, name) && !(path.Dir(name) == "d" && m.touched["d"]) && now[name] != shown[name]:
			t.Fatalf("%q has lost %q, although the pack has not changed it", name, shown[name])
		}
	}
}

func (m *model) checkData(t *rapid.T) {
	now := m.view()
	for name, text := range m.data {
		if now[name] != text {
			t.Fatalf("the data in %q is %q, want %q", name, now[name], text)
		}
	}
	if level := m.level(); len(m.data) > 0 && level != codes.WrittenData || len(m.touched) == 0 && level != codes.WrittenNothing {
		t.Fatalf("the disk has %q; the app has touched %v, and has the data %q", level, m.touched, m.data)
	}
}

// Data stays, each changed file of a new pack shows, and only data at a changed path is a conflict.
func TestModel(t *testing.T) {
	dir := needMounts(t)
	rapid.Check(t, func(t *rapid.T) {
		m := &model{machine: newMachine(t, dir), files: drawFiles(t, view{"a": "v1", "d/a": "v1"}), data: view{}, isStarting: true}
		m.touched, m.mayBeData, m.movedIn = map[string]bool{}, map[string]bool{}, map[string]*Disk{}
		m.boot(m.buildFrom(m.files))
		t.Repeat(map[string]func(*rapid.T){
			"":        m.checkData,
			"write":   m.write,
			"rename":  m.rename,
			"remove":  func(t *rapid.T) { m.remove(rapid.SampledFrom(modelPaths).Draw(t, "path")) },
			"chown":   m.chown,
			"record":  func(t *rapid.T) { check(t, m.disk.Record(false)) },
			"ready":   func(*rapid.T) { m.becomeReady(); m.isStarting = false },
			"restart": m.restart,
			"ship":    m.ship,
		})
	})
}
