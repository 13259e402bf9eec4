package applog

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// The output equals the input, minus an oldest part whose size is reported.
func TestOutputBufferDropsOldestBytes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		limit := rapid.IntRange(1, 50).Draw(t, "limit")
		r := NewBuffer(limit)
		var all []byte
		for _, chunk := range rapid.SliceOfN(rapid.SliceOfN(rapid.Byte(), 0, 40), 0, 8).Draw(t, "chunks") {
			if _, err := r.Write(chunk); err != nil {
				t.Fatal(err)
			}
			all = append(all, chunk...)
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		var out bytes.Buffer
		if err := r.CopyTo(ctx, &out); err != nil {
			t.Fatal(err)
		}
		want := string(all)
		if over := len(all) - limit; over > 0 {
			want = fmt.Sprintf("[%d bytes of output dropped]\n", over) + string(all[over:])
		}
		if out.String() != want {
			t.Fatalf("got %q, want %q", out.String(), want)
		}
	})
}

func TestNewHostGetsTheLastOutputAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		output := NewBuffer(guestwire.LogBufferBytes)
		read := func(write func()) string {
			var got strings.Builder
			ctx, cancel := context.WithCancel(t.Context())
			copied := make(chan error)
			go func() { copied <- output.CopyTo(ctx, &got) }()
			write()
			synctest.Wait()
			cancel()
			check(t, <-copied)
			return got.String()
		}
		first := read(func() {
			for i := range 20_000 {
				fmt.Fprintln(output, "line", i)
			}
		})
		fmt.Fprintln(output, "during the move")
		output.Rewind()
		again, ok := strings.CutSuffix(read(func() {}), "during the move\n")
		if !ok || !strings.HasSuffix(first, "\n"+again) || len(again) > resentBytes || len(again) < resentBytes-100 {
			t.Errorf("the new host got %d bytes again, from %.20q; want the last %d in whole lines, and then the new output", len(again), again, resentBytes)
		}
	})
}

func TestNewHostGetsOnlyWhatTheFormerHasNotStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		output := NewBuffer(16)
		for n, host := range []struct {
			stored      int // by the host before
			write, want string
		}{
			{0, "lost\nsame\nsame\nsame\n\n", "[5 bytes of output dropped]\nsame\nsame\nsame\n\n"},
			{len("[5 bytes of output dropped]\nsame\nsame\n"), "two\n", "same\n\ntwo\n"},
			{len("same\n\ntwo\n"), "three\n", "three\n"},
			{0, "four\n", "three\nfour\n"}, // the host has stored nothing
			{1000, "", "three\nfour\n"},
		} {
			fmt.Fprint(output, host.write)
			output.SkipStored(int64(host.stored))
			var got strings.Builder
			ended, cancel := context.WithCancel(t.Context())
			cancel()
			check(t, output.CopyTo(ended, &got))
			if got.String() != host.want {
				t.Errorf("host %d got %q, want %q", n, got.String(), host.want)
			}
			output.Rewind()
		}
	})
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
