package statesync

import (
	"crypto/ed25519"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// flooder signs the statements of one throw-away member. It ignores the rules of an honest writer.
type flooder struct {
	w    *world
	key  ed25519.PrivateKey
	raws [][]byte
}

type fields = map[string]any

func (f *flooder) sign(st stmt.Statement, body any) stmt.ID {
	b, err := stmt.Marshal(body)
	if err != nil {
		f.w.t.Fatalf("body: %v", err)
	}
	st.Network, st.Body = f.w.net, b
	made, err := stmt.Make(f.key, st)
	if err != nil {
		f.w.t.Fatalf("%s: %v", st.Kind, err)
	}
	f.raws = append(f.raws, made.Raw)
	return made.ID
}

func (f *flooder) self() stmt.Key { return stmt.KeyOf(f.key) }

// ids returns n instance IDs from the counter first on, sorted.
func (f *flooder) ids(first, n int) (out []appspec.DocID) {
	for i := range n {
		out = append(out, appspec.InstanceID(f.self(), f.self(), uint64(first+i)))
	}
	slices.SortFunc(out, func(a, b appspec.DocID) int { return slices.Compare(a[:], b[:]) })
	return out
}

// specs lists n instances, and signs a root with ops for each.
func (f *flooder) specs(n int, ops fields) (roots []stmt.ID) {
	f.sign(stmt.Statement{Kind: stmt.KindOwner}, fields{"live": f.ids(0, n)})
	for i := range n {
		roots = append(roots, f.sign(stmt.Statement{Kind: stmt.KindSpec, Epoch: 1, Seq: 1}, fields{"dev": f.self(), "ctr": i, "act": [16]byte{}, "ops": ops}))
	}
	return roots
}

func (f *flooder) change(doc int, root, after stmt.ID, actor int) stmt.ID {
	return f.sign(stmt.Statement{Kind: stmt.KindSpec, Epoch: 1, Seq: 1, Deps: []stmt.ID{after}},
		fields{"dev": f.self(), "ctr": doc, "act": [16]byte{1, byte(actor)}, "root": root, "ops": fields{fmt.Sprint("env/", actor): ""}})
}

func (f *flooder) claims(n int, more fields) {
	for i, id := range f.ids(0, n) {
		body := fields{"inst": id, "slot": 0, "owner": f.self()}
		for k, v := range more {
			body[k] = v
		}
		f.sign(stmt.Statement{Kind: stmt.KindClaim, Epoch: 1, Seq: uint64(i)}, body)
	}
}

func (f *flooder) secrets(n, size int) {
	f.specs(1, fields{"name": "a"})
	for i := range n {
		f.sign(stmt.Statement{Kind: stmt.KindSecret}, fields{"dev": f.self(), "ctr": 0, "name": fmt.Sprint(i), "box": make([]byte, size), "sum": stmt.ID{1}})
	}
}

func numbered(prefix string, n int, value any) fields {
	out := fields{}
	for i := range n {
		out[fmt.Sprint(prefix, i)] = value
	}
	return out
}

// floods are the ways to take memory: many small statements, large ones, and those that grow most
// when they are decoded. Each sends more than the default budget.
var floods = []struct {
	name string
	send func(f *flooder)
}{
	{"small specs", func(f *flooder) { f.specs(60, fields{"name": "a"}) }},
	{"large specs", func(f *flooder) { f.specs(10, numbered("env/", 2, strings.Repeat("v", 3800))) }},
	{"specs with empty texts", func(f *flooder) { f.specs(4, fields{"ssh": make([]string, 1200)}) }},
	{"specs with many keys and a change", func(f *flooder) {
		for i, root := range f.specs(16, numbered("label/", 64, "v")) {
			f.change(i, root, root, 1)
		}
	}},
	{"a long history", func(f *flooder) {
		root := f.specs(1, fields{"name": "a"})[0]
		for i, last := 0, root; i < 80; i++ {
			if i >= 50 {
				f.change(0, root, last, 100+i) // concurrent with the next
			}
			last = f.change(0, root, last, i)
		}
	}},
	{"small secrets", func(f *flooder) { f.secrets(128, 100) }},
	{"large secrets", func(f *flooder) { f.secrets(16, 6<<10) }},
	{"deletions", func(f *flooder) {
		for page := range 7 {
			f.sign(stmt.Statement{Kind: stmt.KindOwner}, fields{"dead": f.ids(page*370, 370)})
		}
	}},
	{"small owner statements", func(f *flooder) {
		for i := range 170 {
			f.sign(stmt.Statement{Kind: stmt.KindOwner}, fields{"live": f.ids(i, 1)})
		}
	}},
	{"small claims", func(f *flooder) { f.claims(150, nil) }},
	{"claims with empty peers", func(f *flooder) {
		f.specs(4, fields{"name": "a"})
		f.claims(4, fields{"copy": fields{"origin": 1, "peers": slices.Repeat([]fields{{}}, 380)}})
	}},
	{"a record with many labels", func(f *flooder) {
		f.sign(stmt.Statement{Kind: stmt.KindNode, Epoch: 1}, fields{"labels": numbered("", 1300, "v")})
		f.claims(40, nil)
	}},
	{"vouches", func(f *flooder) {
		for i := range 160 {
			f.sign(stmt.Statement{Kind: stmt.KindVouch}, fields{"node": stmt.Key{1, byte(i)}, "region": strings.Repeat("r", 63)})
		}
	}},
	{"publications", func(f *flooder) {
		for slot := range 64 {
			f.sign(stmt.Statement{Kind: stmt.KindPublish}, fields{"slot": slot, "pack": "bafyreib7aedmn7itmd3lqhf5ppf34zat37iiw7yk5yxkje3td6w73aztrq", "proof": strings.Repeat("p", 63), "pad": make([]byte, 1000)})
		}
	}},
	{"devices with scopes", func(f *flooder) {
		for page := range 8 {
			var devices []fields
			for i := range 64 {
				devices = append(devices, fields{"key": stmt.Key{1, byte(page), byte(i)}, "node": true, "may": strings.Repeat("m", i%2*60)})
			}
			f.sign(stmt.Statement{Kind: stmt.KindOwner}, fields{"devices": devices})
		}
	}},
	{"bases", func(f *flooder) {
		for i := range 16 {
			f.sign(stmt.Statement{Kind: stmt.KindBase}, fields{"name": fmt.Sprint(i), "cid": "c", "more": make([]byte, 7000)})
		}
	}},
}

func heapInUse() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// measureFlood lets n members join a replica on a real disk, as a hostile peer would relay them, and
// returns by how much its heap and its folder grow.
func measureFlood(t *testing.T, n int, send func(member int, f *flooder)) (heap, disk int64) {
	w, dir := newWorld(t), t.TempDir()
	r, err := Open(ReplicaConfig{Dir: dir, Key: keyOf("honest"), Network: w.net, Root: w.root, Engine: crdt.NewModel()})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	invite, err := stmt.NewInvite(keyOf("root"), w.net, keyOf("invite").Seed(), stmt.InviteBody{
		Roles: []stmt.Role{stmt.RoleNode, stmt.RoleOwner}, Expires: 1, Public: true, Budget: crdt.DefaultBudget, Limit: uint32(n),
	})
	if err != nil {
		t.Fatal(err)
	}
	before, sent := heapInUse(), 0
	for i := range n {
		f := &flooder{w: w, key: keyOf("invite")}
		member := keyOf(fmt.Sprint("member ", i))
		for _, role := range []stmt.Role{stmt.RoleNode, stmt.RoleOwner} {
			f.sign(stmt.Statement{Kind: stmt.KindMember, Via: invite}, fields{"key": stmt.KeyOf(member), "role": role, "more": make([]byte, 380)})
		}
		f.key = member
		f.sign(stmt.Statement{Kind: stmt.KindNode}, fields{"cpus": 64, "mem": 1 << 40, "disk": 1 << 40})
		send(i, f)
		if _, err := r.mergeFromPeer("hostile", f.raws, time.Time{}); err != nil {
			t.Fatal(err)
		}
		sent += len(f.raws)
		if r.Usage(f.self()) < crdt.DefaultBudget/2 {
			t.Fatalf("member %d uses only %d bytes", i, r.Usage(f.self()))
		}
	}
	if err := r.flushLog(); err != nil {
		t.Fatal(err)
	}
	v := r.View() // with all that a View and anti-entropy build on demand
	v.Instances()
	v.Nodes()
	if held := len(r.Held()); held >= sent || len(v.Members()) != n {
		t.Fatalf("the replica stores %d of %d statements, of %d members", held, sent, len(v.Members()))
	}
	heap = heapInUse() - before
	runtime.KeepAlive(v)
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		info, err := os.Stat(path)
		if err == nil && !info.IsDir() {
			disk += info.Size()
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return heap, disk
}

func checkFlood(t *testing.T, name string, n int, send func(member int, f *flooder)) {
	heap, disk := measureFlood(t, n, send)
	t.Logf("%s: each of %d members takes %d KiB of memory and %d KiB of disk; the budget is %d KiB", name, n, heap/int64(n)>>10, disk/int64(n)>>10, crdt.DefaultBudget>>10)
	if max(heap, disk) > int64(n)*crdt.DefaultBudget {
		t.Errorf("%s: over the budget", name)
	}
}

func TestNoKindOfFloodExceedsTheBudget(t *testing.T) {
	testtier.NeedSlow(t)
	for _, flood := range floods {
		checkFlood(t, flood.name, 6, func(_ int, f *flooder) { flood.send(f) })
	}
}

func TestTenThousandMembersStayWithinTheirBudgets(t *testing.T) {
	testtier.NeedMany(t)
	checkFlood(t, "all kinds", 10_000, func(member int, f *flooder) { floods[member%len(floods)].send(f) })
}
