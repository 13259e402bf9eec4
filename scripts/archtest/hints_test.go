package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

func listVerbs(t *testing.T) (verbs []string) {
	reference, err := os.ReadFile("../../docs/commands.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, heading := range regexp.MustCompile("(?m)^### `form ([a-z-]+)").FindAllSubmatch(reference, -1) {
		verbs = append(verbs, string(heading[1]))
	}
	if len(verbs) == 0 {
		t.Fatal("the reference lists no commands")
	}
	return verbs
}

// A command in a hint's prose would get no kit, and so could act on another owner's instance of the same name.
func TestHintsMarkTheirCommands(t *testing.T) {
	verbs := listVerbs(t)
	for _, p := range ours(t) {
		for _, name := range p.GoFiles {
			files := token.NewFileSet()
			file, err := parser.ParseFile(files, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			for _, at := range findUnmarkedCommands(file, verbs) {
				t.Errorf("%s: put the command in braces, within the format; see advice.Textf", files.Position(at))
			}
		}
	}
}

func TestUnmarkedCommandsAreFound(t *testing.T) {
	for code, want := range map[string]int{
		`e.Hint("to see why: {form explain %s}, {form ls}", name)`:      0,
		`e.Hint("form keeps trying; %s sudo form ls", login)`:           0,
		`fmt.Println("form ls")`:                                        0,
		`e.Hint("to see why: form explain %s", name)`:                   1,
		`e.Hint("%s", "form explain "+name)`:                            1,
		`e.Hint("run {form ls, and wait")`:                              1,
		`progress.Warn(ctx, kind, "it fails\n"+"hint: form explain x")`: 1,
		`e.Hint("form %s %s/0", verb, name)`:                            1,
		`advice.Plain("see {form ls}")`:                                 1,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func f() { "+code+" }", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(findUnmarkedCommands(file, []string{"explain", "ls"})); got != want {
			t.Errorf("%s: found %d commands, want %d", code, got, want)
		}
	}
}

var (
	makesAdvice = regexp.MustCompile(`(\.Hint|\b(progress|p)\.(Note|Warn)|^advice\.(Textf|Plain|WithHints))$`)
	// A command after sudo runs on a node, where the caller's kit means nothing.
	needsNoMark = regexp.MustCompile(`\{form [^{}]*\}|sudo form `)
)

// findUnmarkedCommands returns the literals in the arguments of hints and notes that name a command outside braces.
func findUnmarkedCommands(file *ast.File, verbs []string) (found []token.Pos) {
	var calls []*ast.CallExpr
	ast.Inspect(file, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok && makesAdvice.MatchString(types.ExprString(call.Fun)) {
			calls = append(calls, call)
		}
		return true
	})
	if len(calls) == 0 {
		return nil
	}
	command := regexp.MustCompile(`\bform (` + strings.Join(verbs, "|") + `|%s)\b`)
	for _, call := range calls {
		callee := types.ExprString(call.Fun)
		for _, arg := range call.Args {
			ast.Inspect(arg, func(n ast.Node) bool {
				if literal, ok := n.(*ast.BasicLit); ok && literal.Kind == token.STRING {
					text, _ := strconv.Unquote(literal.Value)
					if callee != "advice.Plain" {
						text = needsNoMark.ReplaceAllString(text, "")
					}
					if command.MatchString(text) {
						found = append(found, literal.Pos())
					}
				}
				return true
			})
		}
	}
	return found
}
