package advice

import (
	"slices"
	"strings"
)

// verbs are the words that follow "form" in a command, in any release. A test keeps them complete.
var verbs = strings.Fields(`backup backups base checkpoint clone commit completion config cp disk doctor domain down env events exec explain
	forward help init inspect jobs key kit logs ls manage mcp member move net new node notify pack peers proxy releases restart
	restore rm rollback run sandbox scale secret shell ship sim site ssh ssh-config start status stop takeover top ui up
	update upgrade urls usage verify version wait`)

// FromSentence reads a text that a released format has only as a sentence: a node's hint or reason, the fix of a check, or
// a finding about a compose file. This is the one place that looks for commands in a text. A command ends before
// punctuation, or anything else that a shell would interpret. The result reads exactly like the text.
func FromSentence(text string) (t Text) {
	for {
		before, after, found := strings.Cut(text, "form ")
		t = t.add(Part{Prose: before})
		if !found {
			return t
		}
		var c Command
		if before == "" && len(t) == 0 || strings.HasSuffix(before, " ") || strings.HasSuffix(before, "(") {
			c = leadingWords(after)
		}
		if len(c) == 0 || !slices.Contains(verbs, c[0]) {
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
		c = append(c, bare)
		if bare != word {
			break
		}
	}
	return c
}
