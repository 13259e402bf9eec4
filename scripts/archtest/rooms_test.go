package archtest

import (
	"path"
	"slices"
	"strings"
	"testing"
)

// room is a folder with everything below it, except other rooms. It may import itself, internal, and the rooms in may.
type room struct {
	folder string
	may    []string
}

const (
	confidential = "fogvm/confidential"
	copies       = "fogvm/copies"
	guestwire    = "fogvm/guestwire"
	guest        = "fogvm/guest"
	build        = "fogvm/build"
	vmhost       = "fogvm/vmhost"
	protocol     = "cmd/internal/protocol"
)

// rooms is the drawing in ARCHITECTURE.md, from the bottom up.
var rooms = slices.Concat(
	[]room{
		{"internal", nil},
		{"docs", nil},
		{"p2p", nil},
		{"store", nil},
		{"wg", nil},
		{"crdt", nil},
		{confidential, []string{"store", "crdt"}},
		{copies, []string{"crdt"}},
		{guestwire, []string{"store", "wg", "crdt", confidential}},
		{guest, []string{"store", "wg", "crdt", confidential, guestwire}},
		{build, []string{"store", confidential, guestwire}},
		{vmhost, []string{"store", "crdt", confidential, copies, guestwire}},
		{"sim", []string{"p2p", "store", "crdt", confidential}},
		{"scripts", []string{"p2p", "store", "wg", "crdt", confidential, copies, guestwire, build, vmhost, "sim"}},
		{protocol, []string{"store", "wg", "crdt", confidential, guestwire}},
	},
	floors("cmd/internal/node", "self replicas net report requests", "p2p", "store", "wg", "crdt", confidential, copies, guestwire, vmhost, protocol),
	floors("cmd/internal/owner", "conn pack app data project fleet front", "p2p", "store", "wg", "crdt", confidential, guestwire, build, protocol),
)

// The programs and the rig are the roof. They may import every room.
var roof = []string{"cmd/form", "cmd/formd", "cmd/form-guest", "cmd/form-guest-confidential", "cmd/internal/rig"}

// floors returns a room for each name. A floor may also import those before it.
func floors(house, names string, may ...string) (all []room) {
	for name := range strings.FieldsSeq(names) {
		folder := path.Join(house, name)
		all = append(all, room{folder, slices.Clone(may)})
		may = append(may, folder)
	}
	return all
}

// findRoom returns the position of a package's room, len(rooms) for the roof, or -1.
func findRoom(pkg string) int {
	for folder := pkg; folder != "."; folder = path.Dir(folder) {
		if slices.Contains(roof, folder) {
			return len(rooms)
		}
		if at := slices.IndexFunc(rooms, func(r room) bool { return r.folder == folder }); at >= 0 {
			return at
		}
	}
	return -1
}

func mayImport(pkg, imported string) bool {
	from, to := findRoom(pkg), findRoom(imported)
	switch {
	case from < 0 || to < 0:
		return false
	case from == to || from == len(rooms):
		return true
	case to == len(rooms):
		return false
	}
	return rooms[to].folder == "internal" || slices.Contains(rooms[from].may, rooms[to].folder)
}

func TestImportsPointDown(t *testing.T) {
	for _, p := range ours(t) {
		pkg := strings.TrimPrefix(p.ImportPath, module)
		if findRoom(pkg) < 0 {
			t.Errorf("%s is in no room; ARCHITECTURE.md draws the rooms", pkg)
		}
		for _, i := range p.Imports {
			if imported, isOwn := strings.CutPrefix(i, module); isOwn && !mayImport(pkg, imported) {
				t.Errorf("%s must not import %s; move what it needs to a lower room, or let it declare an interface", pkg, imported)
			}
		}
	}
}

// With this order, neither rooms nor top-level folders can form a circle.
func TestARoomNamesOnlyLowerRooms(t *testing.T) {
	var tops []string
	for at, r := range rooms {
		for _, other := range r.may {
			if below := findRoom(other); below < 0 || below >= at {
				t.Errorf("%s names %s, which is no room below it", r.folder, other)
			}
		}
		if !slices.ContainsFunc(ours(t), func(p listed) bool { return matches(module+r.folder+"/...", p.ImportPath) }) {
			t.Errorf("the room %s is empty", r.folder)
		}
		top, _, _ := strings.Cut(r.folder, "/")
		tops = append(tops, top)
	}
	tops = slices.Compact(tops)
	if len(slices.Compact(slices.Sorted(slices.Values(tops)))) != len(tops) {
		t.Errorf("a top-level folder lies both above and below another: %v", tops)
	}
}

func TestAnUpwardImportIsFound(t *testing.T) {
	for _, c := range []struct {
		pkg, imported string
		want          bool
	}{
		{"p2p", "p2p/exchange", true},
		{"p2p", "internal/lists", true},
		{"p2p", "crdt", false},
		{"internal/lists", "crdt/stmt", false},
		{"fogvm/guest/gate", "fogvm/guestwire/seed", true},
		{"fogvm/guestwire", "fogvm/guest", false},
		{"cmd/internal/owner/data/restore", "cmd/internal/owner/app/ship", true},
		{"cmd/internal/owner/app/ship", "cmd/internal/owner/data/restore", false},
		{"cmd/internal/owner/app/ship", "cmd/internal/node/self/identity", false},
		{"cmd/internal/protocol/api", "cmd/form/internal/cli", false},
		{"cmd/formd", "fogvm/vmhost", true},
		{"util", "crdt", false},
	} {
		if got := mayImport(c.pkg, c.imported); got != c.want {
			t.Errorf("%s may import %s: %v, want %v", c.pkg, c.imported, got, c.want)
		}
	}
}
