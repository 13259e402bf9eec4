package web

import (
	"slices"
	"strings"
	"testing"
)

func TestModulesAreJoinedAfterThoseThatTheyImport(t *testing.T) {
	files := map[string][]byte{
		firstModule:       []byte("import { h } from \"preact\";\r\nimport {\r\n  page,\r\n} from \"./pages/page.js\";\r\nh(page);\r\n"),
		"/pages/page.js":  []byte("import htm from \"htm\";\nimport { h } from \"preact\";\nexport const page = () => import(\"./later.js\");\n"),
		"/pages/later.js": []byte("import { page } from \"./page.js\";\n"),
	}
	joined, err := joinModules(files)
	if err != nil {
		t.Fatal(err)
	}
	want := `import { h } from "preact";
import htm from "htm";
// /pages/page.js
export const page = () => import("/pages/./later.js");
// /start.js
h(page);
`
	if got := string(files[firstModule]); got != want || !slices.Equal(joined, []string{"/pages/page.js"}) || len(files) != 2 {
		t.Errorf("it has joined %v, and left %d files:\n%s", joined, len(files), got)
	}
}

func TestModulesThatCannotShareAScopeAreRefused(t *testing.T) {
	for want, first := range map[string]string{
		"/a.js and /start.js both declare a": "import \"./a.js\";\nfunction a() {}\n",
		"preact and /a.js both declare a":    "import { a } from \"preact\";\nimport \"./a.js\";\n",
		"renames an import":                  "import { a as b } from \"./a.js\";\n",
		"/b.js does not exist":               "import { b } from \"./b.js\";\n",
	} {
		_, err := joinModules(map[string][]byte{firstModule: []byte(first), "/a.js": []byte("export const a = 1;\n")})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
