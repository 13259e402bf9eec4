package advice

import "testing"

var textsOfNodes = map[string]string{
	"":                                     "",
	"to start it: form start db":           "to start it: KIT start db",
	"form manage move db/0; or form ls.":   "KIT manage move db/0; or KIT ls.",
	"shrink it (form rm, scale, update)":   "shrink it (KIT rm, scale, update)",
	"run form move db and then form start": "run KIT move db and then KIT start",
	"perform rm; form has no key; form ":   "perform rm; form has no key; form ",
	"this form form rm db":                 "this form KIT rm db",
}

func TestANodesCommandsGetTheKit(t *testing.T) {
	for text, want := range textsOfNodes {
		got := ""
		for _, p := range FromSentence(text) {
			got += p.Prose
			if p.Command != nil {
				got += "KIT" + p.Command.Line("")[len("form"):]
			}
		}
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestANodeCannotOfferAShellsSyntaxForCopying(t *testing.T) {
	if got := FromSentence("to see why: form status db").Show(); got != (Shown{"to see why", "form status db"}) {
		t.Errorf("a plain command: %q", got)
	}
	for _, text := range []string{"see: form ls; reboot", "see: form ls $(reboot)", "see: form ls\nreboot"} {
		if got := FromSentence(text).Show(); got.Command != "" {
			t.Errorf("%q offers %q", text, got.Command)
		}
	}
}

func FuzzFromSentence(f *testing.F) {
	for text := range textsOfNodes {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if got := FromSentence(text).String(); got != text {
			t.Errorf("%q reads %q", text, got)
		}
	})
}
