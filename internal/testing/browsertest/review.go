package browsertest

import (
	"os"
	"path/filepath"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
)

const (
	desktopWidth, desktopHeight = 1360, 900
	phoneWidth, phoneHeight     = 390, 800
)

// ScreenshotsVariable names a folder in which Review saves what it has seen.
const ScreenshotsVariable = "FORMATION_SCREENSHOTS"

// Resize sets the size of the page, in CSS pixels.
func (b *Tab) Resize(width, height int64) {
	b.t.Helper()
	b.must(chromedp.Do(b.ctx, chromedp.EmulateViewport(width, height)))
}

func (b *Tab) setColours(scheme string) {
	b.t.Helper()
	_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}})
	b.must(err)
}

// Review looks at the page in dark colours on a phone, and in light colours on a desktop. It fails the
// test if the page is wider than the screen, or if axe-core finds a serious violation. axe is the path of axe.min.js.
func (b *Tab) Review(name, axe string) {
	b.t.Helper()
	var loaded bool
	b.Eval("'axe' in globalThis", &loaded)
	if !loaded {
		source, err := os.ReadFile(axe)
		if err != nil {
			b.t.Fatalf("%v; make test installs it with npm ci", err)
		}
		_, err = chromedp.Run(b.ctx, chromedp.Evaluate[bool](string(source)+";true"))
		b.must(err)
	}
	for _, view := range []struct {
		name, colours string
		width, height int64
	}{{"phone", "dark", phoneWidth, phoneHeight}, {"desktop", "light", desktopWidth, desktopHeight}} {
		b.Resize(view.width, view.height)
		b.setColours(view.colours)
		b.Eval("new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))", nil)
		b.saveScreenshot(name + "-" + view.name)
		var found []string
		b.Eval(`axe.run({ resultTypes: ["violations"], preload: false }).then(({ violations }) => violations
			.filter((v) => v.impact === "serious" || v.impact === "critical")
			.flatMap((v) => v.nodes.slice(0, 3).map((n) => v.id + ": " + n.html.slice(0, 200) + ": " + n.failureSummary)))`, &found)
		for _, violation := range found {
			b.t.Errorf("%s on a %s: %s", name, view.name, violation)
		}
		var excess int
		b.Eval("document.documentElement.scrollWidth - innerWidth", &excess)
		if excess > 0 {
			b.t.Errorf("%s is %d pixels wider than a %s", name, excess, view.name)
		}
	}
}

func (b *Tab) saveScreenshot(name string) {
	b.t.Helper()
	dir := os.Getenv(ScreenshotsVariable)
	if dir == "" {
		return
	}
	png, err := chromedp.Run(b.ctx, chromedp.FullScreenshot(100))
	b.must(err)
	b.must(os.MkdirAll(dir, 0o755))
	b.must(os.WriteFile(filepath.Join(dir, name+".png"), png, 0o644))
}
