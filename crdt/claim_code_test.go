package crdt

import (
	"bytes"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

func claimWith(why codes.Why, text string) Claim {
	c := Claim{Instance: appspec.DocID{1}.String(), Owner: pub("olga")}
	c.SetReason(why, text)
	return c
}

func encoded(t *testing.T, c Claim) []byte {
	t.Helper()
	body, err := EncodeClaim(c, false)
	if err != nil {
		t.Fatal(err)
	}
	return body
}

func decodedWhy(t *testing.T, body []byte) codes.Why {
	t.Helper()
	b, err := decodeClaim(&stmt.Statement{Body: body})
	if err != nil {
		t.Fatal(err)
	}
	return b.toClaim(rec{}).Why()
}

func TestClaimOmitsTheCodeThatItsTextImplies(t *testing.T) {
	const text = "entrypoint exited with code 3"
	crash := codes.Why{Code: codes.Exited, ExitCode: 3}
	body := encoded(t, claimWith(crash, text))
	if plain := encoded(t, claimWith(codes.Why{}, text)); !bytes.Equal(body, plain) || bytes.Contains(body, []byte("\x64code")) || decodedWhy(t, body) != crash {
		t.Errorf("the body is %q and means %v; without a code it is %q", body, decodedWhy(t, body), plain)
	}
}

func TestClaimKeepsItsCodeWhateverItsText(t *testing.T) {
	crash, long := codes.Why{Code: codes.Killed, ExitCode: 137}, strings.Repeat("x", 200)
	crowded := claimWith(crash, long+"entrypoint was killed by signal 9")
	crowded.Pack, crowded.MeshKey, crowded.SSHHostKey, crowded.Endpoint = long, long, long, long
	for name, c := range map[string]Claim{
		"reworded":            claimWith(crash, "the app was shot"),
		"misleading":          claimWith(crash, "stopping"),
		"cut to its limit":    claimWith(crash, long+long+"entrypoint was killed by signal 9"),
		"cut to fit the body": crowded,
	} {
		if got := decodedWhy(t, encoded(t, c)); got != crash {
			t.Errorf("%s: the code arrives as %v", name, got)
		}
	}
}

// The format allows any value in this field, and version bac285a6 relays such a claim.
func TestClaimWithAnInvalidCodeCountsByItsText(t *testing.T) {
	for _, code := range []any{
		7, "exited", []int{1}, map[string]any{"name": 7}, map[string]any{"name": "\x1b[2J"}, map[string]any{"name": strings.Repeat("a", 33)},
		map[string]any{"name": "exited", "exit": 256}, map[string]any{"name": "exited", "exit": "x"},
	} {
		body, err := stmt.Marshal(map[string]any{"inst": appspec.DocID{1}, "slot": 0, "owner": pub("olga"), "reason": "stopping", "code": code})
		if err != nil {
			t.Fatal(err)
		}
		if got := decodedWhy(t, body); got != (codes.Why{Code: codes.Stopping}) {
			t.Errorf("the code %v arrives as %v", code, got)
		}
	}
}

func TestClaimCarriesItsHome(t *testing.T) {
	c := claimWith(codes.Why{}, "")
	c.Home, c.Follows = Home{pub("olga"), "10.128.1.1", "fd00::1"}, true
	b, err := decodeClaim(&stmt.Statement{Body: encoded(t, c)})
	if err != nil || b.toClaim(rec{}) != c {
		t.Errorf("%+v arrives as %+v: %v", c, b, err)
	}
	for _, wrong := range []any{7, "x", []int{1}, map[string]any{"node": 7}, map[string]any{"addr": "10.128.1.1"}, map[string]any{"node": pub("olga"), "addr": 7}} {
		body, err := stmt.Marshal(map[string]any{"inst": appspec.DocID{1}, "slot": 0, "owner": pub("olga"), "home": wrong, "follows": wrong})
		if err != nil {
			t.Fatal(err)
		}
		if b, err := decodeClaim(&stmt.Statement{Body: body}); err != nil || b.Home != (claimHome{}) || b.Follows {
			t.Errorf("the value %v arrives as %+v: %v", wrong, b, err)
		}
	}
}

func TestAnImpossibleDiskInAClaimIsUnknown(t *testing.T) {
	for value, want := range map[any]uint64{5 << 30: 5 << 30, maxClaimDisk + 1: 0, -1: 0, "x": 0} {
		body, err := stmt.Marshal(map[string]any{"inst": appspec.DocID{1}, "slot": 0, "owner": pub("olga"), "disk": value})
		if err != nil {
			t.Fatal(err)
		}
		if b, err := decodeClaim(&stmt.Statement{Body: body}); err != nil || b.toClaim(rec{}).Disk != want {
			t.Errorf("the value %v arrives as %+v: %v", value, b, err)
		}
	}
}

func TestClaimTellsWhatItsReplicaHasWritten(t *testing.T) {
	decode := func(body []byte) codes.Written {
		b, err := decodeClaim(&stmt.Statement{Body: body})
		if err != nil {
			t.Fatal(err)
		}
		return b.toClaim(rec{}).Written
	}
	for written, want := range map[codes.Written]string{codes.WrittenNothing: "\x67nothing", codes.WrittenAtStartUp: "\x68start-up", codes.WrittenData: "\x64data"} {
		c := claimWith(codes.Why{}, "")
		c.Written = written
		if body := encoded(t, c); !bytes.Contains(body, []byte("\x65wrote"+want)) || decode(body) != written {
			t.Errorf("%s travels as %q, and arrives as %q", written, body, decode(body))
		}
	}
	if body := encoded(t, claimWith(codes.Why{}, "")); bytes.Contains(body, []byte("wrote")) {
		t.Errorf("a claim that does not know is %q", body)
	}
	for _, other := range []any{7, "much", []string{"data"}, strings.Repeat("x", 500)} {
		body, err := stmt.Marshal(map[string]any{"inst": appspec.DocID{1}, "slot": 0, "owner": pub("olga"), "wrote": other})
		if err != nil || decode(body) != "" {
			t.Errorf("%.20v arrives as %q: %v", other, decode(body), err)
		}
	}
}
