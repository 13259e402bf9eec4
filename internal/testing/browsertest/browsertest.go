// Package browsertest drives headless Chromium in tests, as a user with only a keyboard would.
//
// Guarantees: every wait polls with a deadline. An uncaught exception or a violation of the content
// security policy fails the test. The browser resolves no name, so it reaches only addresses that
// the test gives it.
package browsertest

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/formthefog/formation/internal/testing/testwait"
)

//go:embed page.js
var finder string

// Tab is one tab of a browser.
type Tab struct {
	t              testing.TB
	ctx            context.Context
	errorsExpected *atomic.Bool
	// Patience limits each wait.
	Patience time.Duration
}

// Start starts a browser with a new profile, which ends with the test.
func Start(t testing.TB) *Tab {
	t.Helper()
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath("chromium"), chromedp.NoSandbox, chromedp.DisableGPU,
		chromedp.WindowSize(1360, 900), chromedp.WSURLReadTimeout(3*time.Minute), chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("disable-component-update", true), chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"))
	browser, end := chromedp.NewExecAllocator(context.Background(), options...)
	t.Cleanup(end)
	return open(t, browser)
}

// NewTab opens another tab of the same browser.
func (b *Tab) NewTab() *Tab { return open(b.t, b.ctx) }

func open(t testing.TB, parent context.Context) *Tab {
	t.Helper()
	ctx, end := chromedp.NewContext(parent)
	if err := chromedp.Do(ctx); err != nil {
		t.Fatalf("start chromium: %v; scripts/setup.sh test installs it", err)
	}
	b := &Tab{t: t, ctx: ctx, errorsExpected: new(atomic.Bool), Patience: 2 * time.Minute}
	var listening sync.WaitGroup
	messages := chromedp.Console(ctx)
	listening.Go(func() {
		for m, err := range messages {
			if err != nil {
				return // the tab is closed
			}
			if isError := m.Type == chromedp.ConsoleException || m.Type == "error" && m.Source != "network"; isError && !b.errorsExpected.Load() {
				t.Errorf("the page reports at %s:%d: %s", m.URL, m.Line+1, m.Text)
			}
		}
	})
	t.Cleanup(func() { end(); listening.Wait() })
	b.Resize(desktopWidth, desktopHeight)
	return b
}

// For returns the same tab for a subtest.
func (b *Tab) For(t testing.TB) *Tab {
	same := *b
	same.t = t
	return &same
}

// ExpectErrors stops failing the test for the errors that this tab's pages report.
func (b *Tab) ExpectErrors() { b.errorsExpected.Store(true) }

// Close closes a tab from NewTab.
func (b *Tab) Close() {
	b.t.Helper()
	b.must(chromedp.Cancel(b.ctx))
}

func (b *Tab) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// Open loads an address.
func (b *Tab) Open(url string) {
	b.t.Helper()
	b.must(chromedp.Do(b.ctx, chromedp.Navigate("about:blank"), chromedp.Navigate(url)))
}

// Eval runs a script in the page, awaits its value and decodes it into result, which may be nil.
func (b *Tab) Eval(script string, result any) {
	b.t.Helper()
	b.must(b.try(script, result))
}

func (b *Tab) try(script string, result any) error {
	ctx, cancel := context.WithTimeout(b.ctx, b.Patience)
	defer cancel()
	text, err := chromedp.Run(ctx, chromedp.Evaluate[string](
		"(async () => {"+finder+"return JSON.stringify(await ("+script+")) ?? 'null'})()", chromedp.EvalAwaitPromise))
	if err != nil || result == nil {
		return err
	}
	return json.Unmarshal([]byte(text), result)
}

// Quote returns a string as JavaScript.
func Quote(s string) string {
	text, _ := json.Marshal(s) // a string always encodes
	return string(text)
}

// Text returns what the page shows, with each run of white space as one space. It waits while the page reloads.
func (b *Tab) Text() (text string) {
	b.t.Helper()
	testwait.UntilNil(b.t, b.Patience, "the page to have a text", func() error { return b.try("document.body.innerText", &text) })
	return strings.Join(strings.Fields(text), " ")
}

// until waits for check, and shows the page's text if it never passes.
func (b *Tab) until(what string, check func() error) {
	b.t.Helper()
	testwait.UntilNil(b.t, b.Patience, what, func() error {
		if err := check(); err != nil {
			return fmt.Errorf("%w\nthe page shows: %.3000s", err, b.Text())
		}
		return nil
	})
}

// Await waits until a script's value is true.
func (b *Tab) Await(what, script string) {
	b.t.Helper()
	b.until(what, func() error {
		var done bool
		if err := b.try(script, &done); err != nil || done {
			return err
		}
		return fmt.Errorf("still false: %s", script)
	})
}

// See waits until the page shows all texts at once.
func (b *Tab) See(texts ...string) {
	b.t.Helper()
	b.until(fmt.Sprintf("the page to show %q", texts), func() error {
		shown := b.Text()
		for _, text := range texts {
			if !strings.Contains(shown, text) {
				return fmt.Errorf("%q is missing", text)
			}
		}
		return nil
	})
}

// SeeNo waits until the page does not show a text.
func (b *Tab) SeeNo(text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("%q to go", text), func() error {
		if strings.Contains(b.Text(), text) {
			return fmt.Errorf("%q is there", text)
		}
		return nil
	})
}

// focus waits for a control, focuses it, and evaluates one of its members.
func (b *Tab) focus(name, beside, member string, result any) {
	b.t.Helper()
	b.until(fmt.Sprintf("the control %q", name), func() error {
		return b.try(fmt.Sprintf("browsertest.focus(%s, %s).%s", Quote(name), Quote(beside), member), result)
	})
}

// Press activates the link, button or box of this name.
func (b *Tab) Press(name string) { b.t.Helper(); b.PressBeside(name, "") }

// PressBeside is Press for the control that is nearest to a text, such as the name in its row.
func (b *Tab) PressBeside(name, beside string) {
	b.t.Helper()
	var isBox bool
	b.focus(name, beside, "matches('input')", &isBox)
	if isBox {
		b.Type(" ")
	} else {
		b.Type(kb.Enter)
	}
}

// Fill replaces the text of the field with this label.
func (b *Tab) Fill(label, text string) {
	b.t.Helper()
	b.focus(label, "", "select()", nil)
	if text == "" {
		b.Type(kb.Backspace)
		return
	}
	_, err := chromedp.Call(b.ctx, input.InsertText, input.InsertTextParams{Text: text})
	b.must(err)
}

// Choose selects an option of the list with this label.
func (b *Tab) Choose(label, title string) {
	b.t.Helper()
	b.Await("the option "+title, fmt.Sprintf(`(() => {
		const list = browsertest.focus(%s, ""), option = [...list.options].find((o) => o.text === %s);
		if (option) { list.value = option.value; for (const type of ["input", "change"]) list.dispatchEvent(new Event(type, { bubbles: true })); }
		return option !== undefined;
	})()`, Quote(label), Quote(title)))
}

// Focus moves the keyboard's focus to the control of this name.
func (b *Tab) Focus(name string) { b.t.Helper(); b.focus(name, "", "id", nil) }

// Type sends keys to the focused element. Package kb names the special ones.
func (b *Tab) Type(keys string) {
	b.t.Helper()
	b.must(chromedp.Do(b.ctx, chromedp.KeyEvent(keys)))
}
