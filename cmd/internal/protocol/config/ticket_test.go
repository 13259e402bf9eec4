package config

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/crdt/stmt"
)

// A ticket in a file works like one on the command line, however the file was saved.
func TestJoinFile(t *testing.T) {
	ticket := stmt.Ticket{Name: "open"}.String()
	for _, tt := range []struct{ name, text, join, want, err string }{
		{name: "as printed", text: ticket + "\n", want: ticket},
		{name: "saved on Windows", text: "\ufeff" + ticket + "\r\n", want: ticket},
		{name: "empty", text: "\n", err: "is empty"},
		{name: "no ticket", text: "hello", err: "join: "},
		{name: "too large", text: strings.Repeat("x", maxTicket+1), err: "larger than any ticket"},
		{name: "two tickets", text: ticket, join: ticket, err: "set only one of them"},
	} {
		file := filepath.Join(t.TempDir(), "ticket")
		writeFile(t, file, []byte(tt.text), 0o600)
		c, err := resolveWith(t, "--join-file", file, "--join", tt.join)
		if tt.err != "" {
			if err == nil || !strings.Contains(err.Error(), tt.err) {
				t.Errorf("%s: got %v, want an error with %q", tt.name, err, tt.err)
			}
		} else if err != nil || c.Join != tt.want {
			t.Errorf("%s: joins by %q, %v; want %q", tt.name, c.Join, err, tt.want)
		}
	}
	// A node that has joined starts without the file.
	if c, err := resolveWith(t, "--join-file", filepath.Join(t.TempDir(), "gone")); err != nil || c.Join != "" {
		t.Errorf("with a missing join file: Join = %q, %v; want no ticket and no error", c.Join, err)
	}
}

// With a leading "-", the file is used only if it exists and nothing else names a network.
func TestJoinFileThatMayBeMissing(t *testing.T) {
	ticket, other := stmt.Ticket{Name: "open"}.String(), stmt.Ticket{Name: "other"}.String()
	file := filepath.Join(t.TempDir(), "ticket")
	for _, tt := range []struct {
		name, join, network, want string
		there                     bool
	}{
		{name: "missing"},
		{name: "there", there: true, want: ticket},
		{name: "together with --join", there: true, join: other, want: other},
		{name: "together with --network", there: true, network: "home"},
	} {
		if tt.there {
			writeFile(t, file, []byte(ticket), 0o600)
		}
		c, err := resolveWith(t, "--join-file", "-"+file, "--join", tt.join, "--network", tt.network)
		if err != nil || c.Join != tt.want || (c.JoinFile != "") != (tt.want == ticket) {
			t.Errorf("%s: Join = %q, JoinFile = %q, %v", tt.name, c.Join, c.JoinFile, err)
		}
	}
}

func resolveWith(t *testing.T, args ...string) (Config, error) {
	t.Helper()
	e := Env{Root: true, Getenv: func(string) string { return "" }}
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	c := Default(e)
	BindFlags(fs, &c)
	if err := fs.Parse(args); err != nil {
		t.Fatal(err)
	}
	empty := filepath.Join(t.TempDir(), "formd.toml")
	writeFile(t, empty, nil, 0o600)
	c, _, err := Resolve(fs, empty, e)
	return c, err
}
