package advice

import (
	"os"
	"regexp"
	"testing"
)

func TestEveryVerbIsFoundInASentence(t *testing.T) {
	reference, err := os.ReadFile("../../../../../docs/commands.md")
	headings := regexp.MustCompile("(?m)^### `form ([a-z-]+)").FindAllStringSubmatch(string(reference), -1)
	if len(headings) == 0 {
		t.Fatalf("the reference lists no commands: %v", err)
	}
	for _, heading := range headings {
		if verb := heading[1]; !FromSentence("to mend it: form " + verb).Names(verb) {
			t.Errorf("add %s to the verbs in sentence.go", verb)
		}
	}
}
