package instancekey

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

var owner = ed25519.NewKeyFromSeed(make([]byte, 32))

// Disks open only as long as these values stay. OpenSSL computes them too:
//
//	openssl kdf -keylen 32 -kdfopt digest:SHA256 -kdfopt hexkey:SECRET -kdfopt hexinfo:INFO HKDF
func TestKeysNeverChange(t *testing.T) {
	k := Derive(owner, "db")
	disks := k.Disks(1)
	for name, x := range map[string]struct {
		got  []byte
		want string
	}{
		"instance": {k[:], "9388e013dda839dfeb3cebc9ea905efc9efd74ecb7b47983f1ccb0a0d95a866f"},
		"disks":    {disks[:], "158737639cc6a08a8ba61a2f2817c4f533c46cba77f7bfdf6ae6bd50c1b54f42"},
		"identity": {k.Identity().Seed(), "b1e10dee79699d1abf2ea16d95480959ad8c5bf4bd3d992f84f8c74f3cee2f3a"},
	} {
		if hex.EncodeToString(x.got) != x.want {
			t.Errorf("the %s key is %x, want %s", name, x.got, x.want)
		}
	}
}

func TestEachPurposeHasItsOwnKey(t *testing.T) {
	seen := map[string]bool{}
	for _, k := range []Key{Derive(owner, "db"), Derive(owner, "web"), Derive(ed25519.NewKeyFromSeed([]byte(strings.Repeat("x", 32))), "db")} {
		scalar := func(key *ecdsa.PrivateKey, err error) []byte {
			if err != nil {
				t.Fatal(err)
			}
			raw, err := key.Bytes()
			if err != nil {
				t.Fatal(err)
			}
			return raw
		}
		for _, derived := range []any{scalar(k.Site(0)), scalar(k.Site(1)), scalar(k.Account()), [32]byte(k), k.Identity().Seed(), k.Disks(0), k.Disks(1), k.FormerDisks(0), k.HostKeySeed(0), k.HostKeySeed(1)} {
			text := fmt.Sprintf("%x", derived)
			if seen[text] {
				t.Errorf("%s is derived twice", text)
			}
			seen[text] = true
		}
	}
}

func TestPrintingHidesTheKey(t *testing.T) {
	k := Derive(owner, "db")
	asJSON, err := json.Marshal(k)
	if got := fmt.Sprintf("%v %#v %s", k, k, asJSON); err != nil || got != `[instance key] [instance key] "[instance key]"` {
		t.Errorf("got %s, %v", got, err)
	}
}
