package main

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

const twelve = "legal winner thank year wave sausage worth useful legal winner thank yellow"

func TestSearchFindsSecrets(t *testing.T) {
	ticket := stmt.Ticket{Name: "open"}.String()
	for _, tt := range []struct {
		name, text string
		want       []string
	}{
		{"a log", "level=INFO msg=\"node is ready\" peer=12D3KooW ticket=form1… join by: formd run --join TICKET", nil},
		{"prose", "you may write the story about a winner, and thank the legal team for useful advice", nil},
		{"words in a line", "words: " + twelve + "\n", []string{"the words of a key"}},
		{"words in columns", "   1 legal   2 winner  3 thank  4 year  5 wave  6 sausage\n   7 worth  8 useful  9 legal 10 winner 11 thank 12 yellow\n", []string{"the words of a key"}},
		{"a ticket", "formd\x00run\x00--join\x00" + ticket + "\x00", []string{"a ticket"}},
		{"a PEM file", "-----BEGIN PRIVATE KEY-----\n", []string{"a private key"}},
		{"a password", "FORM_PASSWORD=correct-horse form ls", []string{"a known secret"}},
	} {
		if got := findSecrets([]byte(tt.text), []string{"correct-horse", ""}); !slices.Equal(got, tt.want) {
			t.Errorf("%s: found %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestSearchAllNamesTheFileAndNotTheSecret(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"a.log": twelve, "b.log": "fine"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	got, err := searchAll([]string{dir, filepath.Join(dir, "gone")}, nil)
	if want := []string{filepath.Join(dir, "a.log") + ": the words of a key"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
}
