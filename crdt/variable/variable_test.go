package variable

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/stmt"
)

func keyOf(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

var owner, limited = keyOf(1), keyOf(2)

func mustSeal(t interface{ Fatal(...any) }, by ed25519.PrivateKey, instance, name, value string) (Sealed, Key) {
	s, k, err := Seal(by, stmt.KeyOf(owner), instance, name, value)
	if err != nil {
		t.Fatal(err)
	}
	return s, k
}

func TestOnlyTheRecipientAndTheBoxsKeyOpenAValue(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		value := string(rapid.SliceOf(rapid.Byte()).Draw(t, "value"))
		s, k := mustSeal(t, limited, "web", "A", value)
		if got, own, err := s.OpenAs(owner); got != value || own != k || err != nil || !IsSealed(s.Text) {
			t.Fatalf("the owner opens %q: %v", got, err)
		}
		if again, _ := mustSeal(t, limited, "web", "A", value); again != s {
			t.Error("the same value gives another box")
		}
		_, laterKey := mustSeal(t, limited, "web", "A", value+"2")
		_, byLaterKey := s.Open(laterKey)
		_, _, bySealer := s.OpenAs(limited)
		if !errors.Is(byLaterKey, ErrNotOpened) || !errors.Is(bySealer, ErrNotOpened) {
			t.Errorf("other keys: %v; %v", byLaterKey, bySealer)
		}
	})
}

// A key that may deploy one app must not learn another app's value by copying its box.
func TestACopiedBoxGivesNoKey(t *testing.T) {
	s, _ := mustSeal(t, owner, "db", "PASSWORD", "tulip")
	for _, copied := range []Sealed{{"web", "PASSWORD", s.Text}, {"db", "SHOWN", s.Text}, {"dbP", "ASSWORD", s.Text}} {
		if value, k, err := copied.OpenAs(owner); value != "" || k != (Key{}) || !errors.Is(err, ErrNotOpened) || copied.ID() == s.ID() {
			t.Errorf("%s of %s opens: %v", copied.Name, copied.Instance, err)
		}
	}
}

// Specs and backups have such boxes.
func TestAStoredBoxOpens(t *testing.T) {
	stored := Sealed{"web", "A", "\x00KnnqUJmm2RfPkeo3Z23PAS8hlLCmam/nkZrlAkOBPmnmL8ZkE95W+mualxiBHOXtZ40TSvU"}
	if value, _, err := stored.OpenAs(owner); value != "tulip" || err != nil {
		t.Errorf("got %q, %v", value, err)
	}
}

func TestOnlyJSONRevealsAKey(t *testing.T) {
	_, k := mustSeal(t, owner, "web", "A", "tulip")
	var printed strings.Builder
	fmt.Fprintf(&printed, "%v %#v %s ", k, k, k)
	slog.New(slog.NewJSONHandler(&printed, nil)).Info("", "key", k)
	if strings.Count(printed.String(), "[key]") != 4 {
		t.Errorf("printed: %s", &printed)
	}
	var back Key
	text, err := json.Marshal(k)
	if err := errors.Join(err, json.Unmarshal(text, &back)); err != nil || back != k || back.UnmarshalText([]byte("AAAA")) == nil {
		t.Errorf("through JSON: %v", err)
	}
}

func FuzzOpen(f *testing.F) {
	s, k := mustSeal(f, owner, "web", "A", "tulip")
	for _, text := range []string{s.Text, s.Text[:40], s.Text[1:], prefix, ""} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if value, err := (Sealed{"web", "A", text}).Open(k); err == nil && value != "tulip" || err != nil && !errors.Is(err, ErrNotOpened) {
			t.Errorf("got %q, %v", value, err)
		}
	})
}
