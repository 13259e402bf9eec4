package webhook

import (
	"crypto/ed25519"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/crdt/stmt"
)

func FuzzParse(f *testing.F) {
	for _, text := range []string{"https://ntfy.sh/secret", " http://u:secret@[::1]:80/?secret\r\n", "ftp://secret", "https://a/secret\nhttps://b", "secret"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		h, err := Parse(text)
		if err != nil {
			if strings.Contains(err.Error(), "secret") {
				t.Errorf("the error shows the URL: %v", err)
			}
			return
		}
		if again, err := Parse(h.URL()); err != nil || again != h || strings.Contains(h.URL(), "\n") || strings.Count(h.String(), "/") != 2 || strings.ContainsAny(h.String(), "@?#") {
			t.Errorf("%q is shown as %q, and read again as %q (%v)", text, h, again, err)
		}
	})
}

func TestOnlyTheOwnerAndItsNodesReadTheURLs(t *testing.T) {
	key := func(n byte) ed25519.PrivateKey {
		return ed25519.NewKeyFromSeed(slices.Repeat([]byte{n}, ed25519.SeedSize))
	}
	hooks := []Hook{{"https://a.test/1", "https://a.test"}, {"https://b.test/2", "https://b.test"}}
	sealed, err := Seal(hooks, stmt.KeyOf(key(1)), []stmt.Key{stmt.KeyOf(key(2))})
	if err != nil {
		t.Fatal(err)
	}
	for n, mayRead := range map[byte]bool{1: true, 2: true, 3: false} {
		if got, err := Open(sealed, key(n)); (err == nil) != mayRead || slices.Equal(got, hooks) != mayRead {
			t.Errorf("key %d reads %v (%v)", n, got, err)
		}
	}
}

func TestAGuestsWordsStayTextAndFitIntoDiscord(t *testing.T) {
	e := Event{Began, attention.Finding{Severity: attention.Critical, Text: "<!channel> @everyone\n" + strings.Repeat("x", 3000)}}
	body, err := Encode("n1", slices.Repeat([]Event{e}, MaxEvents))
	var got struct {
		Text, Content string
		Mentions      struct{ Parse []string } `json:"allowed_mentions"`
	}
	if err == nil {
		err = json.Unmarshal(body, &got)
	}
	if err != nil || strings.Contains(got.Text, "<") || len(got.Content) > 2000 || strings.Count(got.Content, "\n") != MaxEvents-1 || got.Mentions.Parse == nil {
		t.Errorf("got %+v (%v)", got, err)
	}
}
