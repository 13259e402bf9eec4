package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
)

func TestAnswer(t *testing.T) {
	type v struct {
		A string `json:"a"`
	}
	for _, c := range []struct {
		json bool
		want string
	}{{false, "text\n"}, {true, "{\n  \"a\": \"<&>\"\n}\n"}} {
		var out, talk bytes.Buffer
		p := NewPrinter(&out, &talk)
		p.JSON = c.json
		if err := p.PrintResult(v{"<&>"}, func(w io.Writer) { fmt.Fprintln(w, "text") }); err != nil {
			t.Fatal(err)
		}
		if out.String() != c.want || talk.Len() != 0 {
			t.Errorf("json %v: stdout %q, stderr %q", c.json, out.String(), talk.String())
		}
	}
}

type broken struct{}

func (broken) Write([]byte) (int, error) { return 0, errors.New("disk full") }

func TestAnswerThatCannotBeWritten(t *testing.T) {
	p := NewPrinter(broken{}, io.Discard)
	if err := p.Event(1, "x"); err == nil || !strings.Contains(err.Error(), "disk full") {
		t.Errorf("got %v, want the write error", err)
	}
}

func TestMessagesGoToStderr(t *testing.T) {
	var out, talk bytes.Buffer
	p := NewPrinter(&out, &talk)
	p.Note("one")
	p.Quiet = true
	p.Note("two")
	p.Warn("three")
	p.Fail("four", []advice.Text{advice.Plain("five"), advice.Plain("six")})
	fmt.Fprint(p.MessageWriter(), "seven")
	if want := "one\nwarning: three\nerror: four\nhint: five\nhint: six\n"; talk.String() != want {
		t.Errorf("stderr %q, want %q", talk.String(), want)
	}
	if out.Len() > 0 {
		t.Errorf("messages were written to stdout: %q", out.String())
	}
}

// Without a terminal nothing is drawn, however long it takes.
func TestNoProgressWithoutTerminal(t *testing.T) {
	var talk bytes.Buffer
	p := NewPrinter(io.Discard, &talk)
	task := p.Start("x")
	task.Title("y")
	task.Progress(1, 2)
	task.Done()
	task.Done()
	if task != nil || talk.Len() > 0 {
		t.Errorf("drew %q without a terminal", talk.String())
	}
}

// On a terminal a task draws its bar, and clears it for messages and at the end.
func TestProgress(t *testing.T) {
	var talk bytes.Buffer
	p := NewPrinter(io.Discard, &talk)
	p.tty = true
	task := p.Start("fetching")
	task.createBar()
	task.Progress(512, 1024)
	p.Note("note")
	task.Progress(1024, 1024)
	task.Done()
	task.createBar() // the timer may fire late
	p.Note("end")
	for _, want := range []string{"fetching", "note\n", "end\n"} {
		if !strings.Contains(talk.String(), want) {
			t.Errorf("stderr %q lacks %q", talk.String(), want)
		}
	}
	if p.task != nil {
		t.Error("the printer still has the finished task")
	}
}

func TestASpinnerEndsWithItsTask(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var talk bytes.Buffer
		p := NewPrinter(io.Discard, &talk)
		p.tty = true
		task := p.Start("waiting")
		time.Sleep(drawDelay)
		synctest.Wait() // and not for a tick, at which the library reads its start time without a lock
		task.Title("still waiting")
		task.Done()
		p.Note("end")
		time.Sleep(time.Minute)
		synctest.Wait()
		if !strings.Contains(talk.String(), "still waiting") || !strings.HasSuffix(talk.String(), "end\n") {
			t.Errorf("stderr has %.400q", talk.String())
		}
	})
}

func TestTables(t *testing.T) {
	var b bytes.Buffer
	Table(&b, []string{"A", "LONG"}, [][]string{{"xxx", ""}, {"y", "z"}})
	if want := "A    LONG\nxxx  -\ny    z\n"; b.String() != want {
		t.Errorf("table %q, want %q", b.String(), want)
	}
	b.Reset()
	Pairs(&b, [2]string{"a", "1"}, [2]string{"empty and long", ""}, [2]string{"bcd", "2"})
	if want := "a:    1\nbcd:  2\n"; b.String() != want {
		t.Errorf("pairs %q, want %q", b.String(), want)
	}
}
