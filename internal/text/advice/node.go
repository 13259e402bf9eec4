package advice

import (
	"slices"
	"strings"
)

// nodeVerbs are the words that follow "form" in the commands that nodes name, in any release.
var nodeVerbs = strings.Fields(`backup backups base checkpoint commit doctor events inspect jobs key kit logs ls manage member
	move net node pack peers restart restore rm run secret ship site ssh start status stop takeover update`)

// FromNode reads a node's hint or reason. The wire has only sentences, so this is the one place that looks for
// commands in a text. A command ends before punctuation, or anything else that a shell would interpret. The
// result reads exactly like the text.
func FromNode(text string) (t Text) {
	for {
		before, after, found := strings.Cut(text, "form ")
		if t = t.add(Part{Prose: before}); !found {
			return t
		}
		var c Command
		if before == "" && len(t) == 0 || strings.HasSuffix(before, " ") || strings.HasSuffix(before, "(") {
			c = leadingWords(after)
		}
		if len(c) == 0 || !slices.Contains(nodeVerbs, c[0]) {
			t, text = t.add(Part{Prose: "form"}), " "+after
			continue
		}
		t, text = t.add(Part{Command: c}), after[len(strings.Join(c, " ")):]
	}
}

// leadingWords returns the plain words at the start of a text, up to the next command.
func leadingWords(text string) (c Command) {
	if end := strings.IndexFunc(text, func(r rune) bool { return r != ' ' && isSpecial(r) }); end >= 0 {
		text = text[:end]
	}
	for word := range strings.SplitSeq(text, " ") {
		bare := strings.TrimRight(word, ",.:")
		if bare == "" || bare == "form" {
			break
		}
		if c = append(c, bare); bare != word {
			break
		}
	}
	return c
}
