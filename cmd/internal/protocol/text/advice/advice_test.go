package advice

import (
	"fmt"
	"testing"
)

func TestOnlyMarkedCommandsGetAKit(t *testing.T) {
	kit := func(c Command) string {
		if c.Is("key delegate") {
			return ""
		}
		return "my kit"
	}
	for want, text := range map[string]Text{
		"":                                     Textf("%s", Text(nil)),
		"100% of form ls":                      Textf("100%% of form ls"),
		`  1.5 "a" {x}`:                        Textf("%5.1f %q {x}", 1.5, "a"),
		"run form --config 'my kit' ls; wait":  Textf("run {form ls}; wait"),
		"db: form --config 'my kit' move db/2": Textf("%s: {form move %[1]s/%d}", "db", 2),
		"form key delegate db K":               Textf("{form key delegate db K}"),
		"a node says {form rm db}":             Textf("a node says %s", "{form rm db}"),
		"or form --config 'my kit' ls":         Textf("or %s", Textf("{form ls}")),
		`form --config 'my kit' rm 'a; b}' ''`: Textf("{form rm %s %s}", "a; b}", ""),
		`form --config 'my kit' run sh 'a b'`:  Textf("{form run %s %s}", []string(nil), []string{"sh", "a b"}),
	} {
		if got := text.Render(kit); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestOnlyAFinalCommandIsShownApart(t *testing.T) {
	for want, text := range map[Shown]Text{
		{"to see why", "form explain db"}: Textf("to see why: {form explain %s}", "db"),
		{Text: "run form up"}:             Textf("run {form up}"),
		{Text: "see: form ls, form top"}:  Textf("see: {form ls}, {form top}"),
		{Text: "a node says: form rm db"}: Plain("a node says: form rm db"),
	} {
		if got := text.Show(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestHintsAreCutFromTheirMessage(t *testing.T) {
	message, hints := WithHints("it failed", Textf("see: {form ls}"), Plain("wait")).CutHints()
	if got := fmt.Sprint(message, ShowAll(hints)); got != "it failed [{see form ls} {wait }]" {
		t.Error(got)
	}
}
