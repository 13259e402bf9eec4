package archtest

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// link is a Markdown link to a file of the repository.
var link = regexp.MustCompile(`\]\(([^)#:\s]*)(?:#([^)]*))?\)`)

var punctuation = regexp.MustCompile(`[^\w -]`)

// hasAnchor reports whether a page has a heading or an HTML element with this ID.
func hasAnchor(page, id string) bool {
	for line := range strings.Lines(page) {
		title := strings.TrimSpace(punctuation.ReplaceAllString(strings.ToLower(line), ""))
		if line[0] == '#' && strings.ReplaceAll(title, " ", "-") == id {
			return true
		}
	}
	return strings.Contains(page, `id="`+id+`"`)
}

func TestDocumentsHaveNoDeadLinks(t *testing.T) {
	root := "../.."
	seen := 0
	err := filepath.WalkDir(root, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && name != root && (strings.HasPrefix(d.Name(), ".") || d.Name() == "node_modules") {
			return filepath.SkipDir
		}
		if d.IsDir() || filepath.Ext(name) != ".md" {
			return nil
		}
		text, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		for _, m := range link.FindAllStringSubmatch(string(text), -1) {
			seen++
			target := filepath.Join(filepath.Dir(name), cmp.Or(m[1], d.Name()))
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s links to %s, which does not exist", name, m[1])
			} else if page, err := os.ReadFile(target); m[2] != "" && (err != nil || !hasAnchor(string(page), m[2])) {
				t.Errorf("%s links to %s#%s, but that page has no such heading", name, m[1], m[2])
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if seen == 0 {
		t.Error("no links were found in the documents")
	}
}

var testDeclaration, testMention = regexp.MustCompile(`(?m)^func (Test\w+)\(`), regexp.MustCompile("`(Test[A-Z]\\w+)`")

func TestDocumentsNameOnlyTestsThatExist(t *testing.T) {
	root := "../.."
	declared, mentioned := map[string]bool{}, map[string]string{}
	err := filepath.WalkDir(root, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && name != root && (strings.HasPrefix(d.Name(), ".") || d.Name() == "node_modules") {
			return filepath.SkipDir
		}
		var text []byte
		switch {
		case strings.HasSuffix(name, "_test.go"):
			text, err = os.ReadFile(name)
			for _, m := range testDeclaration.FindAllSubmatch(text, -1) {
				declared[string(m[1])] = true
			}
		case strings.HasSuffix(name, ".md"):
			text, err = os.ReadFile(name)
			for _, m := range testMention.FindAllSubmatch(text, -1) {
				mentioned[string(m[1])] = name
			}
		}
		return err
	})
	if err != nil || len(mentioned) == 0 {
		t.Fatalf("the documents name %d tests: %v", len(mentioned), err)
	}
	for test, page := range mentioned {
		if !declared[test] {
			t.Errorf("%s names %s, which does not exist", page, test)
		}
	}
}

func TestTheManualsIndexListsEveryPage(t *testing.T) {
	docs := os.DirFS("../../docs")
	index, err := fs.ReadFile(docs, "README.md")
	if err != nil {
		t.Fatal(err)
	}
	err = fs.WalkDir(docs, ".", func(page string, _ fs.DirEntry, err error) error {
		if page == "decisions" { // they have an index of their own
			return fs.SkipDir
		}
		if filepath.Ext(page) == ".md" && page != "README.md" && !strings.Contains(string(index), "]("+page+")") {
			t.Errorf("docs/README.md does not link to %s", page)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
