package crdt

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

const testPack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"

// signedRoot signs a root without checking its values.
func (w *world) signedRoot(name string, vals map[string]any) (appspec.DocID, []byte) {
	var ops []appspec.Op
	for k, v := range vals {
		b, err := stmt.Marshal(v)
		if err != nil {
			w.t.Fatalf("value: %v", err)
		}
		ops = append(ops, appspec.Op{Key: k, Value: b})
	}
	appspec.SortOps(ops)
	body, err := (&specBody{Ops: ops}).encode()
	return appspec.InstanceID(pub(name), stmt.Key{}, 0), w.register(name, stmt.KindSpec, 1, 1, body, err)
}

// A value over its limit reads as absent and is kept. The rest of the document counts. An Author
// refuses it.
func TestValuesOutOfBounds(t *testing.T) {
	long := strings.Repeat("x", appspec.MaxWord+1)
	var tooMany []stmt.Key
	for i := range byte(appspec.MaxVoters + 2) {
		tooMany = append(tooMany, stmt.Key{i + 1})
	}
	for _, tt := range []struct {
		key  string
		bad  []any
		good any
		zero func(*appspec.Spec) bool
		sign func(*appspec.Spec)
	}{
		{"name", []any{"", "Web", "-a", long}, "a", func(s *appspec.Spec) bool { return s.Name == "" }, func(s *appspec.Spec) { s.Name = long }},
		{"pack", []any{"bafyreib", long, strings.ToUpper(testPack), testPack + "a", 7}, testPack, func(s *appspec.Spec) bool { return s.Pack == "" }, func(s *appspec.Spec) { s.Pack = long }},
		{"replicas", []any{-1, appspec.MaxReplicas + 1, uint64(1) << 63}, appspec.MaxReplicas, func(s *appspec.Spec) bool { return s.Replicas == 0 }, func(s *appspec.Spec) { s.Replicas = appspec.MaxReplicas + 1 }},
		{"vcpu", []any{-1, appspec.MaxVCPU + 1, uint64(1) << 63}, appspec.MaxVCPU, func(s *appspec.Spec) bool { return s.VCPU == 0 }, func(s *appspec.Spec) { s.VCPU = appspec.MaxVCPU + 1 }},
		{"mem", []any{-1, uint64(appspec.MaxMemory) + 1, ^uint64(0)}, uint64(appspec.MaxMemory), func(s *appspec.Spec) bool { return s.MemoryBytes == 0 }, func(s *appspec.Spec) { s.MemoryBytes = appspec.MaxMemory + 1 }},
		{"disk", []any{-1, uint64(appspec.MaxDisk) + 1, ^uint64(0)}, uint64(appspec.MaxDisk), func(s *appspec.Spec) bool { return s.DiskBytes == 0 }, func(s *appspec.Spec) { s.DiskBytes = appspec.MaxDisk + 1 }},
		{"diskname", []any{"Data", "-a", long, "a.", "a.07", "a.x", "a.1.2", ".1", "a/../b", "a." + strings.Repeat("9", 16), 7}, "data.12", func(s *appspec.Spec) bool { return s.Disk == "" }, func(s *appspec.Spec) { s.Disk = "a/b" }},
		{"restart", []any{^uint64(0)}, 5, func(s *appspec.Spec) bool { return s.Restart == 0 }, func(s *appspec.Spec) { s.Restart = ^uint64(0) }},
		{"gen", []any{^uint64(0)}, 5, func(s *appspec.Spec) bool { return s.Generation == 0 }, nil},
		{"region", []any{long}, "eu", func(s *appspec.Spec) bool { return s.Region == "" }, func(s *appspec.Spec) { s.Region = long }},
		{"label/a", []any{long, 1}, "b", func(s *appspec.Spec) bool { return len(s.Labels) == 0 }, func(s *appspec.Spec) { s.Labels = map[string]string{"a": long} }},
		{"voters", []any{[]stmt.Key{}, []stmt.Key{{1}, {2}}, []stmt.Key{{1}, {2}, {1}}, []stmt.Key{{}}, tooMany, "n1", []any{[]byte("short")}}, tooMany[:appspec.MaxVoters],
			func(s *appspec.Spec) bool { return len(s.Voters) == 0 }, func(s *appspec.Spec) { s.Voters = tooMany }},
		{"term", []any{-1, ^uint64(0)}, 5, func(s *appspec.Spec) bool { return s.Term == 0 }, nil},
		{"restore/1", []any{"r1", appspec.Restore{}, appspec.Restore{ID: "../r1"}, appspec.Restore{ID: "r1", Command: long + long + long}}, appspec.Restore{ID: "r1", Command: "form restore f"},
			func(s *appspec.Spec) bool { return len(s.Restores) == 0 }, func(s *appspec.Spec) { s.Restores = map[int]appspec.Restore{appspec.MaxReplicas: {ID: "r1"}} }},
		{"replicate", []any{1, "mirror"}, appspec.ReplicateStrict, func(s *appspec.Spec) bool { return s.Replicate == "" }, func(s *appspec.Spec) { s.Replicate = "mirror" }},
		{"copies", []any{1, appspec.MaxCopies + 1}, appspec.MinCopies, func(s *appspec.Spec) bool { return s.Copies == 0 }, func(s *appspec.Spec) { s.Copies = 1 }},
		{"move/1", []any{"m1", appspec.Move{}, appspec.Move{ID: long[:appspec.MaxMoveID+1]}}, appspec.Move{ID: "m1", To: pub("n1")},
			func(s *appspec.Spec) bool { return len(s.Moves) == 0 }, func(s *appspec.Spec) { s.Moves = map[int]appspec.Move{appspec.MaxReplicas: {ID: "m1"}} }},
		{"takeover/0", []any{appspec.Takeover{Era: 1}, map[string]any{"node": pub("n1"), "era": 1 << 16}}, appspec.Takeover{Node: pub("n1"), Era: 1},
			func(s *appspec.Spec) bool { return len(s.Takeovers) == 0 }, func(s *appspec.Spec) { s.Takeovers = map[int]appspec.Takeover{0: {}} }},
		{"heldfor", []any{"DB", []string{"a/b"}}, []string{"DB", appspec.UnknownSecrets}, func(s *appspec.Spec) bool { return len(s.HeldFor) == 0 }, func(s *appspec.Spec) { s.HeldFor = []string{""} }},
		{"ssh", []any{[]any{"key", 1}}, []string{"key"}, func(s *appspec.Spec) bool { return len(s.SSHKeys) == 0 }, nil},
	} {
		read := func(v any) *appspec.Spec {
			w := newWorld(t)
			w.admit("olga", stmt.RoleOwner)
			id, raw := w.signedRoot("olga", map[string]any{tt.key: v, "env/A": "1"})
			body, err := stmt.Marshal(ownerBody{Live: []appspec.DocID{id}})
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
		spec := appspec.Spec{Name: "a"}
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
	for _, p := range []string{appspec.PartitionStopMinority, appspec.PartitionFence} {
		if _, _, err := a.Create(appspec.Spec{Name: "a", Partition: p}); !errors.Is(err, stmt.ErrInvalid) {
			t.Errorf("%s without voters: %v", p, err)
		}
	}
	id, _, err := a.Create(appspec.Spec{Name: "a", Voters: one, Partition: appspec.PartitionFence})
	if err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		change func(*appspec.Spec)
		want   uint64
	}{
		{func(s *appspec.Spec) { s.Replicas = 1 }, 0},
		{func(s *appspec.Spec) { s.Voters = two }, 1},
		{func(s *appspec.Spec) { s.Voters, s.Term, s.Replicas = slices.Clone(two), 7, 2 }, 1},
		{func(s *appspec.Spec) { s.Voters, s.Term = one, 0 }, 2},
		{func(s *appspec.Spec) { s.Voters, s.Partition = nil, appspec.PartitionKeep }, 3},
		{func(s *appspec.Spec) { s.Voters, s.Partition = two, appspec.PartitionFence }, 4},
	} {
		if _, err := a.Set(id, step.change); err != nil {
			t.Fatal(err)
		}
		if s, _ := a.state.View().Instance(id); s.Term != step.want {
			t.Errorf("term %d, want %d", s.Term, step.want)
		}
	}
}
