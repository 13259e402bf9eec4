package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// A network grows without a ticket in a log or on a command line.
func TestTicketsInFiles(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "ticket")
	if code, _, errs := command("run", "--data", t.TempDir(), "--join-file", file); code != api.ExitUsage || !strings.Contains(errs, "hint: ") {
		t.Errorf("--join-file with a missing file: exit %d, %s", code, errs)
	}
	first := newProc(t, "--invite-file", file).start()
	testwait.UntilNil(t, 10*time.Second, "the log says where the ticket is", func() error {
		if said := first.stderr.String(); !strings.Contains(said, file) {
			return errors.New(said)
		}
		return nil
	})
	if said := first.stderr.String(); strings.Contains(said, "form1") {
		t.Errorf("the log contains the ticket:\n%s", said)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("the ticket file: %v, %v; want mode 0600", info, err)
	}
	second := newProc(t, "--join-file", file).start()
	testwait.UntilNil(t, 30*time.Second, "both nodes know each other", func() error {
		nodes, err := second.local.Nodes(t.Context())
		if err == nil && len(nodes) < 2 {
			err = errors.New("alone")
		}
		return err
	})
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	second.terminate()
	second.start() // a member needs no ticket
}

func TestFirstTicketStaysOutOfALog(t *testing.T) {
	t.Parallel()
	p := newProc(t).start()
	file := filepath.Join(p.dir, "data", "ticket")
	p.terminate()
	if said := p.stderr.String(); !strings.Contains(said, file) || strings.Contains(said, p.ticket()) {
		t.Errorf("want the file's name in the log, and not the ticket:\n%s", said)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the ticket file: %v, %v; want mode 0600", info, err)
	}
}
