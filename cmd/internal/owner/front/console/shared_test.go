package console

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestAllPagesShareOneStreamThatStartsWithTheConsole(t *testing.T) {
	var starts atomic.Int32
	results := make(chan string)
	c := start(t, Config{Routes: []route.Route{route.SharedStream("news", func(ctx context.Context, _ *client.Client, send func(string) error) (err error) {
		for starts.Add(1); err == nil; {
			select {
			case <-ctx.Done():
				err = ctx.Err()
			case text := <-results:
				err = errors.New("the node is gone")
				if text != "" {
					err = send(text)
				}
			}
		}
		return err
	})}})
	awaitLatest := func(text string) {
		testwait.Until(t, time.Minute, "the console to have "+text, func() bool {
			f, _ := c.shared["news"].get()
			return f != nil && f.Result == text
		})
	}
	results <- "outdated"
	results <- "present"
	awaitLatest("present")
	token := c.trade(c.newCode())
	one, two := c.openSocket("news", token, "{}"), c.openSocket("news", token, "{}")
	want := func(text string) {
		t.Helper()
		if a, b := readFrame(t, one), readFrame(t, two); a.Result != text || b.Result != text {
			t.Fatalf("the pages get %+v and %+v, want %s", a, b, text)
		}
	}
	want("present")
	results <- "next"
	want("next")
	if starts.Load() != 1 {
		t.Errorf("the stream has started %d times", starts.Load())
	}

	results <- ""
	if f := readFrame(t, one); !f.Done || f.Error == nil || f.Error.Text != "the node is gone" {
		t.Errorf("the end of the stream arrives as %+v", f)
	}
	results <- "again"
	awaitLatest("again")
	if f := readFrame(t, c.openSocket("news", token, "{}")); f.Result != "again" {
		t.Errorf("after the stream's next start, a page gets %+v", f)
	}
}
