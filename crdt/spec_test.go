package crdt

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

const testPack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"

// signedRoot signs a root without checking its values.
func (w *world) signedRoot(name string, vals map[string]any) (DocID, []byte) {
	var ops []Op
	for k, v := range vals {
		b, err := stmt.Marshal(v)
		if err != nil {
			w.t.Fatalf("value: %v", err)
		}
		ops = append(ops, Op{k, b})
	}
	sortOps(ops)
	body, err := (&specBody{Ops: ops}).encode()
	return InstanceID(pub(name), stmt.Key{}, 0), w.register(name, stmt.KindSpec, 1, 1, body, err)
}

// A value over its limit reads as absent and is kept. The rest of the document counts. An Author
// refuses it.
func TestValuesOutOfBounds(t *testing.T) {
	long := strings.Repeat("x", MaxWord+1)
	var tooMany []stmt.Key
	for i := range byte(MaxVoters + 2) {
		tooMany = append(tooMany, stmt.Key{i + 1})
	}
	for _, tt := range []struct {
		key  string
		bad  []any
		good any
		zero func(*Spec) bool
		sign func(*Spec)
	}{
		{keyName, []any{"", "Web", "-a", long}, "a", func(s *Spec) bool { return s.Name == "" }, func(s *Spec) { s.Name = long }},
		{keyPack, []any{"bafyreib", long, strings.ToUpper(testPack), testPack + "a", 7}, testPack, func(s *Spec) bool { return s.Pack == "" }, func(s *Spec) { s.Pack = long }},
		{keyReplicas, []any{-1, MaxReplicas + 1, uint64(1) << 63}, MaxReplicas, func(s *Spec) bool { return s.Replicas == 0 }, func(s *Spec) { s.Replicas = MaxReplicas + 1 }},
		{keyVCPU, []any{-1, MaxVCPU + 1, uint64(1) << 63}, MaxVCPU, func(s *Spec) bool { return s.VCPU == 0 }, func(s *Spec) { s.VCPU = MaxVCPU + 1 }},
		{keyMemory, []any{-1, uint64(MaxMemory) + 1, ^uint64(0)}, uint64(MaxMemory), func(s *Spec) bool { return s.MemoryBytes == 0 }, func(s *Spec) { s.MemoryBytes = MaxMemory + 1 }},
		{keyDisk, []any{-1, uint64(MaxDisk) + 1, ^uint64(0)}, uint64(MaxDisk), func(s *Spec) bool { return s.DiskBytes == 0 }, func(s *Spec) { s.DiskBytes = MaxDisk + 1 }},
		{keyDiskName, []any{"Data", "-a", long, "a.", "a.07", "a.x", "a.1.2", ".1", "a/../b", "a." + strings.Repeat("9", 16), 7}, "data.12", func(s *Spec) bool { return s.Disk == "" }, func(s *Spec) { s.Disk = "a/b" }},
		{keyRestart, []any{^uint64(0)}, 5, func(s *Spec) bool { return s.Restart == 0 }, func(s *Spec) { s.Restart = ^uint64(0) }},
		{keyGeneration, []any{^uint64(0)}, 5, func(s *Spec) bool { return s.Generation == 0 }, nil},
		{keyRegion, []any{long}, "eu", func(s *Spec) bool { return s.Region == "" }, func(s *Spec) { s.Region = long }},
		{prefixLabel + "a", []any{long, 1}, "b", func(s *Spec) bool { return len(s.Labels) == 0 }, func(s *Spec) { s.Labels = map[string]string{"a": long} }},
		{keyVoters, []any{[]stmt.Key{}, []stmt.Key{{1}, {2}}, []stmt.Key{{1}, {2}, {1}}, []stmt.Key{{}}, tooMany, "n1", []any{[]byte("short")}}, tooMany[:MaxVoters],
			func(s *Spec) bool { return len(s.Voters) == 0 }, func(s *Spec) { s.Voters = tooMany }},
		{keyTerm, []any{-1, ^uint64(0)}, 5, func(s *Spec) bool { return s.Term == 0 }, nil},
		{prefixRestore + "1", []any{"r1", Restore{}, Restore{ID: "../r1"}, Restore{ID: "r1", Command: long + long + long}}, Restore{ID: "r1", Command: "form restore f"},
			func(s *Spec) bool { return len(s.Restores) == 0 }, func(s *Spec) { s.Restores = map[int]Restore{MaxReplicas: {ID: "r1"}} }},
		{keyReplicate, []any{1, "mirror"}, ReplicateStrict, func(s *Spec) bool { return s.Replicate == "" }, func(s *Spec) { s.Replicate = "mirror" }},
		{keyCopies, []any{1, MaxCopies + 1}, MinCopies, func(s *Spec) bool { return s.Copies == 0 }, func(s *Spec) { s.Copies = 1 }},
		{prefixMove + "1", []any{"m1", Move{}, Move{ID: long[:MaxMoveID+1]}}, Move{ID: "m1", To: pub("n1")},
			func(s *Spec) bool { return len(s.Moves) == 0 }, func(s *Spec) { s.Moves = map[int]Move{MaxReplicas: {ID: "m1"}} }},
		{prefixTakeover + "0", []any{Takeover{Era: 1}, map[string]any{"node": pub("n1"), "era": 1 << 16}}, Takeover{Node: pub("n1"), Era: 1},
			func(s *Spec) bool { return len(s.Takeovers) == 0 }, func(s *Spec) { s.Takeovers = map[int]Takeover{0: {}} }},
		{keyHeldFor, []any{"DB", []string{"a/b"}}, []string{"DB", UnknownSecrets}, func(s *Spec) bool { return len(s.HeldFor) == 0 }, func(s *Spec) { s.HeldFor = []string{""} }},
		{keySSH, []any{[]any{"key", 1}}, []string{"key"}, func(s *Spec) bool { return len(s.SSHKeys) == 0 }, nil},
	} {
		read := func(v any) *Spec {
			w := newWorld(t)
			w.admit("olga", stmt.RoleOwner)
			id, raw := w.signedRoot("olga", map[string]any{tt.key: v, "env/A": "1"})
			body, err := stmt.Marshal(ownerBody{Live: []DocID{id}})
			w.register("olga", stmt.KindOwner, 0, 0, body, err)
			s := w.state()
			applyAll(s, w.raws)
			if !s.ids.has(mustID(t, raw, w)) {
				t.Fatalf("%s = %v: the whole statement was refused", tt.key, v)
			}
			spec, ok := s.View().Instance(id.String())
			if !ok || spec.Env["A"] != "1" {
				t.Fatalf("%s = %v: the instance or its other values are missing from the view", tt.key, v)
			}
			return &spec
		}
		for _, v := range tt.bad {
			if s := read(v); !tt.zero(s) || len(s.Unknown[tt.key]) == 0 {
				t.Errorf("%s = %v counts: %+v", tt.key, v, s)
			}
		}
		if s := read(tt.good); tt.zero(s) || len(s.Unknown) != 0 {
			t.Errorf("the valid value %s = %v was ignored: %+v", tt.key, tt.good, s)
		}
		if tt.sign == nil {
			continue
		}
		spec := Spec{Name: "a"}
		tt.sign(&spec)
		if _, _, err := newWorld(t).author("olga", nil).Create(spec); err == nil {
			t.Errorf("Create accepted an out-of-range %s", tt.key)
		}
	}
}

func mustID(t *testing.T, raw []byte, w *world) stmt.ID {
	t.Helper()
	st, err := stmt.Peek(raw, w.net)
	if err != nil {
		t.Fatal(err)
	}
	return st.ID
}

// A contract that needs voters is refused without them. Each change of voters raises the term.
func TestTermCountsChangesOfVoters(t *testing.T) {
	a := newWorld(t).author("olga", nil)
	one, two := []stmt.Key{{1}}, []stmt.Key{{1}, {2}, {3}}
	for _, p := range []string{PartitionStopMinority, PartitionFence} {
		if _, _, err := a.Create(Spec{Name: "a", Partition: p}); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s without voters: %v", p, err)
		}
	}
	id, _, err := a.Create(Spec{Name: "a", Partition: PartitionFence, Voters: one})
	if err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		change func(*Spec)
		want   uint64
	}{
		{func(s *Spec) { s.Replicas = 1 }, 0},
		{func(s *Spec) { s.Voters = two }, 1},
		{func(s *Spec) { s.Voters, s.Term, s.Replicas = slices.Clone(two), 7, 2 }, 1},
		{func(s *Spec) { s.Voters, s.Term = one, 0 }, 2},
		{func(s *Spec) { s.Voters, s.Partition = nil, PartitionKeep }, 3},
		{func(s *Spec) { s.Voters, s.Partition = two, PartitionFence }, 4},
	} {
		if _, err := a.Set(id, step.change); err != nil {
			t.Fatal(err)
		}
		if s, _ := a.state.View().Instance(id); s.Term != step.want {
			t.Errorf("term %d, want %d", s.Term, step.want)
		}
	}
}

// An older tool raises Recreate without changing the disk's name. DiskName counts these raises.
func TestDiskNameAndRecreate(t *testing.T) {
	var s Spec
	s.Recreate = 3
	s.NameDisk("data")
	if s.Disk != "data.3" || !isValidDiskName(s.Disk) {
		t.Fatalf("signed %q", s.Disk)
	}
	for _, tt := range []struct {
		disk      string
		recreate  uint64
		name      string
		recreated uint64
	}{
		{"data.3", 3, "data", 0},
		{"data.3", 5, "data", 2},
		{"data.3", 0, "data", 0},
		{"data", 7, "data", 0}, // signed without a number, the name alone counts
		{"", 7, "", 0},
	} {
		s.Disk, s.Recreate = tt.disk, tt.recreate
		if name, n := s.DiskName(); name != tt.name || n != tt.recreated {
			t.Errorf("%q with Recreate %d: %q, %d", tt.disk, tt.recreate, name, n)
		}
	}
}
