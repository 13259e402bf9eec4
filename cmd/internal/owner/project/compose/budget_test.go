package compose

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// repeatLines formats n lines. Each gets its number from 1 on, and the number before.
func repeatLines(n int, format string) string {
	var b strings.Builder
	for i := range n {
		b.WriteString(strings.NewReplacer("<n>", fmt.Sprint(i+1), "<n-1>", fmt.Sprint(i)).Replace(format) + "\n")
	}
	return b.String()
}

// loadQuickly loads a project, and fails if that takes more processor time than limit.
func loadQuickly(t *testing.T, limit time.Duration, text string, more files) *Project {
	t.Helper()
	used := func() time.Duration {
		var u syscall.Rusage
		check(t, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano())
	}
	before := used()
	if testtier.Raced {
		limit *= 10
	}
	p := loadProject(t, text, more)
	if took := used() - before; took > limit {
		t.Errorf("loading took %s", took)
	}
	return p
}

const oneService = "services:\n  web:\n    image: nginx\n"

func TestFilesBeyondTheirBudgetAreRefused(t *testing.T) {
	doubling := "V0=xxxxxxxxxx\n" + repeatLines(20, "V<n>=${V<n-1>}${V<n-1>}")
	deep := "x-a: " + strings.Repeat("{a: ", 4000) + "1" + strings.Repeat("}", 4000) + "\n"
	large := "BIG=" + strings.Repeat("x", 500<<10) + "\n"
	diamond := files{"i20.yaml": oneService}
	for i := range 20 {
		diamond[fmt.Sprintf("i%d.yaml", i)] = fmt.Sprintf("include: [i%d.yaml, i%d.yaml]\n", i+1, i+1)
	}
	for name, tt := range map[string]struct {
		text string
		more files
		want string
	}{
		".env doubles":             {oneService, files{".env": doubling}, ".env:17: …expand to more than 1024 KiB"},
		"env_file doubles":         {oneService + "    env_file: a.env\n", files{"a.env": doubling}, "compose.yaml:4: …a.env:17: the file's variables expand"},
		"an included .env doubles": {"include: [sub/c.yaml]\n", files{"sub/c.yaml": oneService, "sub/.env": doubling}, "sub/.env:17: …expand"},
		"an include's env_file":    {"include: [{path: c.yaml, env_file: a.env}]\n", files{"c.yaml": oneService, "a.env": doubling}, "a.env:17: …expand"},
		"env_file is long":         {oneService + "    env_file: a.env\n", files{"a.env": repeatLines(80000, "V<n>=1")}, "a.env:5001: …more than 5000 lines"},
		"defaults in .env":         {oneService, files{".env": "\nA=" + strings.Repeat("${B:-x}", 4000)}, ".env:2: …with a default"},
		"defaults in a value":      {oneService + "    user: " + strings.Repeat("${B:-x}", 4000), nil, "compose.yaml:4: …with a default"},
		"a large value repeats":    {oneService + "    user: " + strings.Repeat("$BIG", 200), files{".env": large}, "compose.yaml:4: …more than 8 MiB"},
		"deep":                     {oneService + deep, nil, "compose.yaml:4: …more than 64 levels"},
		"deep in an include":       {"include: [c.yaml]\n", files{"c.yaml": oneService + deep}, "c.yaml:4: …more than 64 levels"},
		"deep in an extended file": {"services: {a: {extends: {file: c.yaml, service: web}}}\n", files{"c.yaml": oneService + deep}, "c.yaml:4: …more than 64 levels"},
		"deep by aliases":          {"x-0: &a0 1\n" + repeatLines(100, "x-<n>: &a<n> [*a<n-1>]") + oneService, nil, "compose.yaml:…more than 64 levels"},
		"aliases multiply":         {"x-0: &a0 1\n" + repeatLines(40, "x-<n>: &a<n> [*a<n-1>, *a<n-1>]") + oneService, nil, "compose.yaml:…more than 100000 values"},
		"wide":                     {oneService + "    environment:\n" + repeatLines(50000, "      V<n>: 1"), nil, "compose.yaml:5: …more than 2000 entries"},
		"includes multiply":        {"include: [i0.yaml]\n", diamond, "i…more than 100000 values"},
		"a large include":          {"include: [c.yaml]\n", files{"c.yaml": large + large + large}, "c.yaml:3: …larger than 1024 KiB"},
		"many documents":           {strings.Repeat(oneService+"---\n", 5000), nil, "compose.yaml:…more than 100000 values"},
		"ranges of ports":          {oneService + "    ports: ['1-65535:1-65535']\n", nil, "compose.yaml:4: …more than 100000 values"},
		"many services":            {"services:\n" + repeatLines(maxServices+1, "  s<n>: {image: nginx}"), nil, "compose.yaml:258: …more than 256 services"},
		"extends multiplies": {
			oneService + "    environment:\n" + repeatLines(1000, "      V<n>: 1") + repeatLines(200, "  s<n>: {extends: web}"), nil,
			"compose.yaml:…more than 100000 values",
		},
	} {
		t.Run(name, func(t *testing.T) { expectFindings(t, loadQuickly(t, time.Second, tt.text, tt.more).Findings, tt.want) })
	}
}

func TestManyLayersOfDependenciesAreAccepted(t *testing.T) {
	const layers = maxServices/3 - 1
	const limit = 3 * time.Second // for the largest project; a search of every path would never end
	text := "services:\n  a0: {image: nginx}\n  b0: {image: nginx}\n  c0: {image: nginx}\n"
	for _, name := range []string{"a", "b", "c"} {
		text += repeatLines(layers, "  "+name+"<n>: {image: nginx, depends_on: [a<n-1>, b<n-1>, c<n-1>]}")
	}
	p := loadQuickly(t, limit, text, nil)
	expectFindings(t, p.Findings)
	edges := 0
	for _, s := range p.Services {
		edges += len(s.DependsOn)
	}
	expectEqual(t, "services and dependencies", []int{len(p.Services), edges}, []int{3*layers + 3, 9 * layers})

	cyclic := strings.Replace(text, "a0: {image: nginx}", "a0: {image: nginx, depends_on: [c2]}", 1)
	expectFindings(t, loadQuickly(t, limit, cyclic, nil).Findings, "compose.yaml:2: …dependency cycle detected: a0 -> c2 -> a1 -> a0")
	unknown := strings.Replace(text, "a0: {image: nginx}", "a0: {image: nginx, depends_on: [b0, nobody]}", 1)
	expectFindings(t, loadQuickly(t, limit, unknown, nil).Findings, `compose.yaml:2: …depends on undefined service "nobody"`)
}
