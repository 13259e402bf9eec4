package nodebuild

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/fogvm/build"
)

func framed(kind byte, payload string) string {
	var b strings.Builder
	_ = writeFrame(&b, kind, []byte(payload)) // a Builder never fails
	return b.String()
}

// stepTexts collects what form would print about steps.
type stepTexts struct{ strings.Builder }

func (s *stepTexts) StepStarted(step build.StepInfo)          { s.WriteString(step.Text) }
func (*stepTexts) StepDone(build.StepInfo, build.StepOutcome) {}
func (*stepTexts) Output([]byte)                              {}

func TestRepliesOfABuilder(t *testing.T) {
	for name, c := range map[string]struct {
		stream string
		want   error
	}{
		"an outcome after output": {framed(frameOutput, "text") + framed(frameReply, `{"outcome":{}}`), nil},
		"a full disk":             {framed(frameReply, `{"failure":{"Causes":["full"]}}`), ErrFull},
		"no JSON":                 {framed(frameReply, "{"), errProtocol},
		"data instead of a reply": {framed(frameData, "{}"), errProtocol},
		"too long a reply":        {"R\xff\xff\xff\xff", errProtocol},
		"too long an output":      {framed(frameOutput, strings.Repeat("a", maxData+1)), errProtocol},
		"half a frame":            {framed(frameReply, "{}")[:5], io.ErrUnexpectedEOF},
	} {
		if _, err := readReply(t.Context(), bufio.NewReader(strings.NewReader(c.stream)), &stepTexts{}); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

func TestABuilderSaysThatItDownloadsItsTools(t *testing.T) {
	bin := t.TempDir() // without mksquashfs
	for name, script := range map[string]string{"cksum": "", "cut": "", "rm": "", "mkdir": "", "apt-get": "echo no archive; exit 1"} {
		if err := os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", bin)
	var stream bytes.Buffer
	s := &server{cache: cache{t.TempDir()}, throwAway: true, out: bufio.NewWriter(&stream)}
	if err := s.installTools(t.Context(), &request{}); err == nil || !strings.Contains(err.Error(), "no archive") {
		t.Errorf("a failed download gives %v", err)
	}
	var notes []string
	ctx := progress.WithObserver(t.Context(), func(e progress.Event) { notes = append(notes, e.Text) })
	_, err := readReply(ctx, bufio.NewReader(&stream), nil)
	if !errors.Is(err, io.EOF) || len(notes) != 1 || !strings.Contains(notes[0], "downloads squashfs-tools") {
		t.Errorf("form says %q, and then gets %v", notes, err)
	}
}

func TestABlobMustHaveItsSizeAndHash(t *testing.T) {
	sum := sha256.Sum256([]byte("layer"))
	for sent, want := range map[string]error{"layer": nil, "LAYER": errMismatch, "laye": errMismatch, "layers": errMismatch} {
		var stream, got bytes.Buffer
		if err := sendBlob(&stream, strings.NewReader(sent), func(int) {}); err != nil {
			t.Fatal(err)
		}
		in := bufio.NewReader(&stream)
		err := receiveBlob(&got, blob{sum[:], 5}, func() (byte, []byte, error) { return readFrame(in, maxReply) })
		if !errors.Is(err, want) || got.Len() > 5 {
			t.Errorf("%q: got %q and %v, want %v", sent, got.String(), err, want)
		}
	}
}

// FuzzReplies checks that no reply crashes form, or puts control characters into its messages.
func FuzzReplies(f *testing.F) {
	f.Add([]byte(`{"step":{"Text":"a\u001b[2J"}}`))
	f.Add([]byte(`{"failure":{"Text":"a\u001b[2J","Causes":["full","other"]}}`))
	f.Add([]byte(`{"outcome":{"Built":{"Warnings":["\u001b"],"Lock":{}}}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, stream := range []string{string(data), framed(frameReply, string(data))} {
			var shown stepTexts
			r, err := readReply(t.Context(), bufio.NewReader(strings.NewReader(stream)), &shown)
			if err != nil {
				shown.WriteString(err.Error())
			} else if r.Outcome != nil && r.Outcome.check() == nil {
				shown.WriteString(strings.Join(r.Outcome.Built.Warnings, ""))
			}
			if text := shown.String(); strings.ContainsAny(text, "\x1b\r\a") {
				t.Errorf("form would print %q", text)
			}
		}
	})
}
