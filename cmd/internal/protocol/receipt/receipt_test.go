package receipt

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/golden"
)

func testKey(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

var (
	network     = stmt.NewNetworkID("test", stmt.Key{})
	nodeKey     = testKey(1)
	node, owner = stmt.KeyOf(nodeKey), stmt.KeyOf(testKey(2))
	newYear     = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	web         = Subject{Instance: strings.Repeat("a", 32), Slot: 1, Name: "web", Pack: "bafy", Source: Measured}
)

func hour(n int) time.Time { return newYear.Add(time.Duration(n) * time.Hour) }

// signChain signs n hourly receipts and an open one. edit, if not nil, changes each before.
func signChain(t testing.TB, key ed25519.PrivateKey, n int, edit func(*Receipt)) (raws [][]byte) {
	var prev stmt.ID
	for i := range n + 1 {
		r := Receipt{Network: network, Owner: owner, Seq: uint64(i + 1), Prev: prev, From: hour(i).Unix(), To: hour(i + 1).Unix(), Lines: []Line{{web, Amounts{CPUMillis: 1500}}}}
		if i == n {
			r.Open, r.Kept = true, 1
		}
		if edit != nil {
			edit(&r)
		}
		s, err := Sign(key, r)
		if err != nil {
			t.Fatal(err)
		}
		raws, prev = append(raws, s.Raw), s.ID
	}
	return raws
}

func decode(t testing.TB, raw []byte) Signed {
	s, err := Decode(raw)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func without(raws [][]byte, from, to int) [][]byte { return slices.Concat(raws[:from], raws[to:]) }

func moreCPUIn(seq uint64) func(*Receipt) {
	return func(r *Receipt) {
		if r.Seq == seq {
			r.Lines[0].CPUMillis *= 10
		}
	}
}

func keptFrom(seq uint64) func(*Receipt) {
	return func(r *Receipt) {
		if r.Open {
			r.Kept = seq
		}
	}
}

// renumber pretends that 100 earlier receipts have expired.
func renumber(r *Receipt) {
	if r.Seq, r.Kept = r.Seq+100, 101; r.Seq == 101 {
		r.Prev[0] = 1
	}
}

func TestTheBytesOfAReceiptStayTheSame(t *testing.T) {
	golden.Check(t, "testdata/receipt.hex", hex.EncodeToString(signChain(t, nodeKey, 2, nil)[1])+"\n")
}

func TestEveryChangedByteIsDetected(t *testing.T) {
	raw := signChain(t, nodeKey, 1, nil)[0]
	for i := range raw {
		changed := slices.Clone(raw)
		changed[i] ^= 1
		if _, err := Decode(changed); err == nil {
			t.Errorf("a change of byte %d passes", i)
		}
	}
}

func TestAReceiptIsNoStatement(t *testing.T) {
	raw := signChain(t, nodeKey, 1, nil)[0]
	payload := raw[:len(raw)-ed25519.SignatureSize]
	for _, domain := range []string{"", "formation/stmt/1\x00receipt\x00"} {
		if _, err := Decode(slices.Concat(payload, ed25519.Sign(nodeKey, slices.Concat([]byte(domain), payload)))); err == nil {
			t.Errorf("a signature in the domain %q passes", domain)
		}
	}
}

func TestANodeCannotSignTextsThatAreUnsafeToPrint(t *testing.T) {
	for _, edit := range []func(*Subject){
		func(s *Subject) { s.Name = "=1+1" }, func(s *Subject) { s.Name = "a\x1b[2J" }, func(s *Subject) { s.Instance = "1e5" },
		func(s *Subject) { s.Pack = "b,=1" }, func(s *Subject) { s.Source = "@x" },
	} {
		r := decode(t, signChain(t, nodeKey, 1, nil)[0]).Receipt
		edit(&r.Lines[0].Subject)
		payload, err := stmt.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Decode(slices.Concat(payload, ed25519.Sign(nodeKey, slices.Concat([]byte(signatureDomain), payload)))); err == nil {
			t.Errorf("%+v passes", r.Lines[0].Subject)
		}
	}
}

func TestTheLargestReceiptFits(t *testing.T) {
	l := Line{Subject: Subject{web.Instance, 255, strings.Repeat("n", 63), strings.Repeat("b", 128), Measured}}
	for _, f := range l.fields() {
		*f = math.MaxUint64
	}
	if l.Plus(l.Amounts) != l.Amounts {
		t.Error("a sum wraps around")
	}
	decode(t, signChain(t, nodeKey, 0, func(r *Receipt) { r.Lines = slices.Repeat([]Line{l}, MaxLines) })[0])
}

func TestCheckFindsFaultsWithoutMemory(t *testing.T) {
	good := signChain(t, nodeKey, 5, nil)
	replace := func(i int, raw []byte) [][]byte { return slices.Concat(good[:i], [][]byte{raw}, good[i+1:]) }
	for name, c := range map[string]struct {
		raws  [][]byte
		since time.Time
		want  Fault
		text  string
		valid int
	}{
		"whole":                         {good, newYear, "", "", 6},
		"from before the period":        {good[2:], hour(3), "", "", 4},
		"nothing yet":                   {signChain(t, nodeKey, 0, nil), newYear, "", "", 1},
		"an amount changed":             {replace(2, bytes.Replace(good[2], []byte{0x05, 0xdc}, []byte{0x15, 0xdc}, 1)), newYear, Changed, "entry 3 of 6", 5},
		"signed by another key":         {replace(2, signChain(t, testKey(3), 5, nil)[2]), newYear, Changed, "another network, node or owner", 5},
		"of another owner":              {replace(2, signChain(t, nodeKey, 5, func(r *Receipt) { r.Owner = node })[2]), newYear, Changed, "another network, node or owner", 5},
		"of another network":            {replace(2, signChain(t, nodeKey, 5, func(r *Receipt) { r.Network[0]++ })[2]), newYear, Changed, "another network, node or owner", 5},
		"one signed again by the node":  {replace(2, signChain(t, nodeKey, 5, moreCPUIn(3))[2]), newYear, Rewritten, "receipt 4 follows another version of receipt 3", 6},
		"one listed twice":              {slices.Concat(good[:3], good[2:]), newYear, Changed, "receipt 3 is repeated", 6},
		"the first missing":             {good[1:], newYear, Missing, "before number 2", 5},
		"the period's first missing":    {good[4:], hour(3), Missing, "before number 5", 2},
		"a middle one missing":          {without(good, 2, 3), newYear, Missing, "receipt 3 is missing", 5},
		"several missing":               {without(good, 1, 4), newYear, Missing, "receipts 2 to 4", 3},
		"the last closed one missing":   {without(good, 4, 5), newYear, Missing, "receipt 5 is missing", 5},
		"the open one missing":          {good[:5], newYear, Missing, "the end of the chain", 5},
		"all closed ones missing":       {good[5:], hour(9), Missing, "before number 6", 1},
		"all missing":                   {nil, newYear, Missing, "the end of the chain", 0},
		"expired within the period":     {signChain(t, nodeKey, 5, keptFrom(3))[2:], newYear, Expired, "before 2026-01-01T02:00:00Z", 4},
		"expired long before the start": {signChain(t, nodeKey, 5, keptFrom(3))[2:], hour(4), "", "", 4},
	} {
		got := Check(network, node, owner, c.raws, c.since)
		if c.want == "" && len(got.Findings) > 0 || len(got.Receipts) != c.valid ||
			c.want != "" && (len(got.Findings) != 1 || got.Findings[0].Fault != c.want || !strings.Contains(got.Findings[0].Text, c.text)) {
			t.Errorf("%s: %d valid receipts, and %v", name, len(got.Receipts), got.Findings)
		}
	}
}

// Each of these chains passes Check, because the node has signed all of it.
func TestCompareFindsWhatTheNodeHasRewritten(t *testing.T) {
	seen := decode(t, signChain(t, nodeKey, 5, nil)[4])
	for name, c := range map[string]struct {
		raws      [][]byte
		want      Fault
		continues bool
	}{
		"unchanged":                 {signChain(t, nodeKey, 5, nil), "", true},
		"longer":                    {signChain(t, nodeKey, 9, nil)[4:], "", true},
		"expired meanwhile":         {signChain(t, nodeKey, 9, keptFrom(8))[7:], "", false},
		"the last one taken back":   {signChain(t, nodeKey, 4, nil), Missing, false},
		"everything lost":           {signChain(t, nodeKey, 0, nil), Missing, false},
		"an early one rewritten":    {signChain(t, nodeKey, 9, moreCPUIn(1))[4:], Rewritten, false},
		"the seen one withheld":     {signChain(t, nodeKey, 9, moreCPUIn(1))[7:], Missing, false},
		"rewritten with new number": {signChain(t, nodeKey, 9, renumber), Rewritten, false},
	} {
		checked := Check(network, node, owner, c.raws, hour(20))
		f, ok := checked.Compare(seen)
		if len(checked.Findings) > 0 || f.Fault != c.want || ok != (c.want == "") || checked.Continues(seen) != c.continues {
			t.Errorf("%s: %v, then %v; continues: %v", name, checked.Findings, f, checked.Continues(seen))
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, raw := range signChain(f, nodeKey, 1, nil) {
		f.Add(raw[:len(raw)-ed25519.SignatureSize])
	}
	f.Fuzz(func(t *testing.T, payload []byte) {
		signed := slices.Concat(payload, ed25519.Sign(nodeKey, slices.Concat([]byte(signatureDomain), payload)))
		for _, r := range Check(network, node, owner, [][]byte{payload, signed}, newYear).Receipts {
			again, err := Sign(nodeKey, r.Receipt)
			if err != nil || decode(t, again.Raw).Seq != r.Seq {
				t.Fatalf("an accepted receipt cannot be signed: %v", err)
			}
		}
	})
}
