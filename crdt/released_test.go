package crdt

import (
	"encoding/hex"
	"encoding/json"
	"os"
	"reflect"
	"slices"
	"strconv"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
)

// releasedBytes has what version bac285a6 signs for the values below, in hex, and the ReleaseIDs that it computes. Users
// have stored such bytes, and their fallbacks name such IDs. So the file never changes, and REWRITE=1 leaves it alone.
const releasedBytes = "testdata/released/bac285a6.json"

const releasedFormerPack = "bafyreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"

var releasedOwner = pub("olga")

// releasedSpec sets every field that bac285a6 signs, except Grant, which excludes a fence.
func releasedSpec() appspec.Spec {
	s := appspec.Spec{
		Name: "shop", Replicas: 3, SSHKeys: []string{"ssh-ed25519 AAAA olga"}, KitKeys: []string{"kit"}, Region: "eu",
		Voters: []stmt.Key{pub("n1"), pub("n2"), pub("n3")}, Operators: []stmt.Key{pub("n1")}, AnyHost: true,
		PackProofs: []string{"proof"}, PublicChain: true, Sleep: 300, Replicate: appspec.ReplicateSync, Copies: 4,
		Needs: []string{"db"}, Backups: appspec.Backups{Seconds: 3600, Keep: "last=7"}, JobsPaused: true,
		Delegates: []stmt.Key{pub("ci")}, Unknown: map[string][]byte{"later": {0x07}},
		Pack: testPack, VCPU: 2, MemoryBytes: 1 << 30, Reservation: appspec.Reservation{Bytes: 1 << 28, Of: 1 << 30},
		DiskBytes: 7 << 30, Disk: "second.5", GPU: "a100:1", Expose: []string{"80/tcp public", "53/udp"},
		Partition: appspec.PartitionFence,
		Phase:     appspec.PhaseStopped, Restart: 4, Recreate: 5, Leaving: []stmt.Key{pub("n2")}, Paused: true,
		HeldFor: []string{"$TOKEN"}, Moves: map[int]appspec.Move{0: {ID: "move", To: pub("n3")}},
		Takeovers: map[int]appspec.Takeover{1: {Node: pub("n2"), Era: 2, After: 9, AcceptLoss: true, Restore: "upload", Floor: 8}},
		Restores:  map[int]appspec.Restore{2: {ID: "upload", Command: "form restore shop.backup", On: pub("n1"), Required: true}},
		Term:      6,
		Env:       map[string]string{"COLOUR": "blue", "NEW": "1"},
		Domains:   []string{"shop.test"},
		Labels:    map[string]string{"disk": "ssd", "formd.volumes": "kept"},
		Jobs: map[string]appspec.Job{
			"sweep": {Cron: "0 3 * * *", Zone: "Europe/Berlin", Command: []string{"sweep", "-v"}, Seconds: 60, Service: "web", FromPack: true, Added: 1},
		},
	}
	s.SetFence(fence.Fence{Egress: "a.test", Isolated: true, Expires: 4_000_000_000, FromFile: true})
	s.Fallback = appspec.Fallback{
		From: 1, For: s.ReleaseID(), Seconds: 120, Restart: 2, Recreate: 3, Borrowed: 1 << 27, NewEnv: []string{"NEW"},
		SSHKeys: []string{"ssh-ed25519 BBBB olga"}, OtherKeys: true, OtherJobs: true,
		Secrets: []appspec.FormerSecret{{Name: "TOKEN", Env: true, Sum: slices.Repeat([]byte{1}, 32)}},
		Pack:    releasedFormerPack, Disk: "first.3", VCPU: 1, MemoryBytes: 1 << 29, DiskBytes: 6 << 30, Expose: []string{"80/tcp"},
		Env:  map[string]string{"COLOUR": "red"},
		Jobs: map[string]appspec.Job{"mail": {Cron: "@daily", Command: []string{"mail"}, FromPack: true}},
	}
	return s
}

func releasedConfidentialSpec() appspec.Spec {
	return appspec.Spec{
		Name: "vault", Replicas: 1, Grant: &appspec.Grant{
			Simulated: true, Time: 1_750_000_000, Firmware: map[string]appspec.FirmwareLevels{"milan": {Boot: 1, TEE: 2, SNP: 3, Microcode: 4}},
			Chips: [][]byte{{1, 2}}, RevocationLists: [][]byte{{3, 4}}, PlainPeers: []string{"shop"},
			Slots: []appspec.SlotGrant{{Slot: 1, Rewinds: 2, Filled: true, FormerKey: []byte{5, 6}}},
		},
		Pack:  testPack,
		Phase: appspec.PhaseRunning,
	}
}

// releasedClaim sets every field that bac285a6 signs for a replica.
func releasedClaim(instance string) Claim {
	return Claim{
		Node: pub("n1"), Epoch: 3, Seq: 4, Instance: instance, Owner: releasedOwner, Slot: 1, Generation: 2, SpecGeneration: 1,
		Phase: ClaimUnhealthy, Ready: true, Reason: "gone", Explicit: codes.Why{Code: codes.Completed, ExitCode: 3}, Pack: testPack,
		Address: "10.1.2.3", Address6: "fd00::3", MeshKey: "mesh", MeshKeyProof: "proof", SSHHostKey: "ssh", Endpoint: "192.0.2.1:7",
		Accel: "kvm", Kernel: "6.12", StartedAt: 5, ReadyAt: 6, Follows: true, Disk: 7 << 30, Asleep: true, WokenBy: "a job",
		Home: Home{Node: pub("n2"), Address: "10.1.2.4", Address6: "fd00::4"}, Move: MoveResult{ID: "move", Failed: "full", Restarted: "old"},
		Release: ReleaseState{
			Trial: 1, Undone: "late", Restart: 2, CrashLoop: true, NextKey: "next", StartedBeside: true, HasPrevious: true,
			Stranded: 3, DiskOn: pub("n3"), Restored: 4, Left: 5,
		},
	}
}

// releasedCopy sets every field of a node's part in a replica's data. One claim has no room for these and all others.
func releasedCopy(instance string) Claim {
	return Claim{Node: pub("n2"), Epoch: 3, Seq: 4, Instance: instance, Owner: releasedOwner, Slot: 1, CopyOnly: true, Copy: &Copy{
		Origin: 1, Epoch: 1 << 16, Holder: pub("n1"), Generation: 2, Holds: true, HasCopy: true, Whole: true, Listed: true, Parked: true,
		UnsyncedSeconds: 5, Unsafe: true, InStepAt: 6, FailedAt: 7, Waits: "votes", Missing: []stmt.Key{pub("n3")}, NeedsOwner: true,
		Peers:    []CopyPeer{{Node: pub("n3"), State: CopyBehind, Roles: WantedStandby, BehindBytes: 4096, InStepAt: 8, Problem: "slow"}},
		Handover: HandoverLive, Restarts: "old", Prepared: 9, Trial: ReleaseState{Trial: 1, Undone: "late"},
	}}
}

func releasedRecord(s appspec.Spec) Record {
	return Record{
		Number: 2, Author: pub("ci"), Time: testNow, Verb: "ship", Spec: s, AfterFailure: true, DropsFrom: 1,
		Secrets: []SecretChange{{Was: KeptSecret{Name: "TOKEN", Env: true, Sum: stmt.ID{1}, Box: []byte("earlier")}, Now: stmt.ID{2}}},
		Kept:    []KeptSecret{{Name: "KEY", Sum: stmt.ID{3}, Box: []byte("kept")}},
	}
}

func readReleasedBytes(t *testing.T) (named map[string][]string) {
	text, err := os.ReadFile(releasedBytes)
	if err == nil {
		err = json.Unmarshal(text, &named)
	}
	if err != nil {
		t.Fatal(err)
	}
	return named
}

func TestSignsTheSameBytesAsTheRelease(t *testing.T) {
	w, got := newWorld(t), map[string][]string{}
	add := func(name string, err error, raws ...[]byte) {
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		got[name] = lists.Map(raws, hex.EncodeToString)
	}
	a := w.author("olga", nil)
	id, raws, err := a.Create(releasedSpec())
	add("spec", err, raws...)
	shop := a.Instances()[0]
	raws, err = a.SignRecord(releasedRecord(shop))
	add("record", err, raws...)
	_, raws, err = a.Create(releasedConfidentialSpec())
	add("confidential spec", err, raws...)
	add("claim", nil, w.claim("n1", 3, 4, releasedClaim(id), false))
	add("copy", nil, w.claim("n2", 3, 4, releasedCopy(id), false))
	previous, _ := shop.Previous()
	for _, s := range []appspec.Spec{shop, previous, releasedConfidentialSpec()} {
		got["release IDs"] = append(got["release IDs"], strconv.FormatUint(s.ReleaseID(), 10))
	}
	want := readReleasedBytes(t)
	for name := range got {
		if !slices.Equal(got[name], want[name]) {
			t.Errorf("%s:\n got %s\nwant %s", name, got[name], want[name])
		}
	}
}

func TestReadsEveryValueThatTheReleaseSigned(t *testing.T) {
	w, named := newWorld(t), readReleasedBytes(t)
	raws := [][]byte{w.admit("olga", stmt.RoleOwner), w.admit("n1", stmt.RoleNode), w.admit("n2", stmt.RoleNode)}
	for _, text := range slices.Concat(named["spec"], named["record"], named["confidential spec"], named["claim"], named["copy"]) {
		raws = append(raws, w.must(hex.DecodeString(text)))
	}
	s := w.state()
	applyAll(s, raws)
	v := s.View()
	expect := func(what string, got, want any) {
		t.Helper()
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s:\n got %+v\nwant %+v", what, got, want)
		}
	}
	find := func(want appspec.Spec) (got, completed appspec.Spec) {
		got, _ = lists.Find(v.InstancesOf(releasedOwner), func(s appspec.Spec) bool { return s.Name == want.Name })
		want.ID, want.Owner, want.Generation, want.Epoch, want.ChangedBy = got.ID, releasedOwner, 1, 1, releasedOwner
		want.Vouches = got.Vouches
		return got, want
	}

	shop, want := find(releasedSpec())
	expect("spec", shop, want)
	expect("the fallback belongs to the release", shop.HasFallback(), true)
	vault, want := find(releasedConfidentialSpec())
	if vault.Grant != nil {
		want.Grant.Key = vault.Grant.Key // Create has derived it
	}
	expect("confidential spec", vault, want)

	for name, want := range map[string]Claim{"claim": releasedClaim(shop.ID), "copy": releasedCopy(shop.ID)} {
		st, err := stmt.Verify(w.must(hex.DecodeString(named[name][0])), w.net)
		if err != nil {
			t.Fatal(err)
		}
		body, err := decodeClaim(st)
		if err != nil {
			t.Fatal(err)
		}
		expect(name, body.toClaim(recOf(st)), want)
	}

	records := v.Records(releasedOwner, shop.ID)
	if len(records) != 1 {
		t.Fatalf("got the records %+v", records)
	}
	got, record := records[0], releasedRecord(releasedSpec())
	record.Spec.ID, record.Spec.Owner, record.Spec.Generation, record.Spec.Delegates = shop.ID, releasedOwner, 1, nil
	record.Time, record.DropsFrom, record.Signer, record.Statements, record.epoch = testNow.In(got.Time.Location()), 0, releasedOwner, got.Statements, 1
	expect("record", got, record)
}
