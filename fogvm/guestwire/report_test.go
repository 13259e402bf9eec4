package guestwire

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode"
	"unicode/utf8"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/internal/codes"
)

func TestReportIsChecked(t *testing.T) {
	const (
		host = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKVi4ZotV7JsdLGAfs4vtSYAN3krVSWFxIY5pW9hL+Sb"
		mesh = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
		rsa  = "ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAAAIQC7"
	)
	for _, c := range []struct {
		name, host, mesh   string
		wantHost, wantMesh string
	}{
		{"nothing", "", "", "", ""},
		{"both", host, mesh, host, mesh},
		{"comment", host + " root@web", "", host, ""},
		{"long comment", host + " " + strings.Repeat("x", 900), "", host, ""},
		{"1000 bytes", strings.Repeat("k", 1000), strings.Repeat("m", 1000), "", ""},
		{"1 MiB", strings.Repeat("k", 1<<20), strings.Repeat("A", 1<<20), "", ""},
		{"a long key", "ssh-ed25519 " + strings.Repeat("A", 800), strings.Repeat("A", 128), "", ""},
		{"another type", rsa, "", "", ""},
		{"options", `command="x" ` + host, "", "", ""},
		{"two lines", host + "\n" + host, mesh + "\n", "", ""},
		{"31 bytes", "", "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHg==", "", ""},
		{"loose bits", "", strings.TrimSuffix(mesh, "8=") + "9=", "", ""},
	} {
		got, err := Status{SSHHostKey: c.host, MeshKey: c.mesh}.sanitized()
		if got.SSHHostKey != c.wantHost || got.MeshKey != c.wantMesh {
			t.Errorf("%s: %q, %q", c.name, got.SSHHostKey, got.MeshKey)
		}
		if refused := (c.host != "" && c.wantHost == "") || (c.mesh != "" && c.wantMesh == ""); refused != (err != nil) {
			t.Errorf("%s: error %v", c.name, err)
		}
		if err != nil && len(err.Error()) > 400 {
			t.Errorf("%s: the error text has %d bytes, want at most 400", c.name, len(err.Error()))
		}
	}
}

// The result is short, printable, valid UTF-8. Such text is left unchanged.
func TestClipReason(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		in := strings.Repeat(string(rapid.SliceOfN(rapid.Byte(), 0, 40).Draw(t, "raw"))+rapid.String().Draw(t, "text"), rapid.IntRange(0, 40).Draw(t, "times"))
		got := ClipReason(in)
		if len(got) > MaxReason || !utf8.ValidString(got) || strings.ContainsFunc(got, func(r rune) bool { return !unicode.IsPrint(r) }) {
			t.Fatalf("%q gives %q", in, got)
		}
		if again := ClipReason(got); again != got {
			t.Fatalf("%q gives %q gives %q", in, got, again)
		}
	})
	if got := ClipReason(strings.Repeat("é", 500) + " the end"); !strings.HasSuffix(got, "é the end") || len(got) < MaxReason-2 {
		t.Errorf("got %q of %d bytes", got, len(got))
	}
}

// At most four reports a second are passed on, and always the last one.
func TestThrottleReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		latest, over, done := make(chan Status, 1), make(chan struct{}), make(chan struct{})
		start := time.Now()
		var got []string
		go func() {
			defer close(done)
			throttleReports(latest, over, func(s Status) { got = append(got, fmt.Sprint(time.Since(start), " ", s.Restarts)) })
		}()
		offer := func(n int) {
			select {
			case <-latest:
			default:
			}
			latest <- Status{Restarts: n}
			synctest.Wait()
		}
		for n := range 1000 { // one a millisecond
			offer(n)
			time.Sleep(time.Millisecond)
		}
		time.Sleep(10 * time.Second)
		offer(1000) // at once after a quiet time
		offer(1001) // and the last at the end
		close(over)
		close(latest)
		<-done
		want := []string{"0s 0", "250ms 249", "500ms 499", "750ms 749", "1s 999", "11s 1000", "11s 1001"}
		if len(got) != len(want) || got[0] != want[0] || got[5] != want[5] || got[6] != want[6] {
			t.Errorf("got  %q\nwant %q", got, want)
		}
	})
}

func TestHostReplacesAMissingOrInvalidCode(t *testing.T) {
	for sent, want := range map[codes.Why]codes.Why{
		{}:                                 {Code: codes.Exited, ExitCode: 3},
		{Code: "\x1b[31m"}:                 {Code: codes.Exited, ExitCode: 3},
		{Code: codes.Killed, ExitCode: -1}: {Code: codes.Exited, ExitCode: 3},
		{Code: "of-a-later-version"}:       {Code: "of-a-later-version"},
	} {
		if s, err := (Status{Reason: "entrypoint exited with code 3", Why: sent}).sanitized(); err != nil || s.Why != want {
			t.Errorf("%v becomes %v (%v), want %v", sent, s.Why, err, want)
		}
	}
}

func TestDiskUseIsChecked(t *testing.T) {
	for _, c := range []struct{ size, free, used uint64 }{{1000, 1000, 0}, {1000, 999, 10}, {1000, 0, 1000}, {1000, 2000, 0}, {10, 3, 7}, {0, 0, 0}} {
		if got := NewDiskUse(c.size, c.free); got != (DiskUse{c.size, c.used}) || got.sanitized() != got {
			t.Errorf("%d of %d free: %+v", c.free, c.size, got)
		}
	}
	for _, bad := range []DiskUse{{10, 11}, {1 << 60, 5}} {
		if got := bad.sanitized(); got != (DiskUse{}) {
			t.Errorf("%+v is believed: %+v", bad, got)
		}
	}
}
