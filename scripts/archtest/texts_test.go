package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// textSearches lists the functions besides codes.FromText that may search a reason or the text of an
// error, and why. An entry is a package's folder, or the folder and a function.
var textSearches = map[string]string{
	"cmd/formd listenProblem":                           "libp2p keeps only the text of the system's error",
	"cmd/internal/owner/conn/client explainUnreachable": "api.Client keeps only the text of the system's error",
	"cmd/internal/owner/app/ship/shiptest WantError":    "tests check the texts that users read",
	"cmd/internal/owner/conn/meshagent isRefused":       "gVisor keeps only the text of its error",
	"fogvm/vmhost/internal/guestnet DialTCP":            "gVisor keeps only the text of its error",
	"cmd/internal/owner/project/compose":                "the compose library names keys only in texts",
	"fogvm/vmhost/internal/shimwire Open":               "a shim from before version bac285a6 gives no codes",
	"cmd/internal/node/report/doctor hasText":           "libp2p keeps only the texts of some transports' errors",
	"cmd/internal/protocol/wellknown unreachable":       "a Reason of crypto/x509 is a number, not a text",
	"cmd/internal/protocol/api Err":                     "it separates the hint from a stream's error",
	"cmd/internal/owner/conn/swarm firstLine":           "it only shortens a message",
	"crdt/place/plan/explain shortageReason":            "it only mends the grammar of a message",
}

// Programs decide by codes, so that a message can be reworded without changing a decision.
func TestNothingSearchesAReasonOrAnError(t *testing.T) {
	unused := maps.Clone(textSearches)
	for _, p := range ours(t) {
		dir := strings.TrimPrefix(p.ImportPath, module)
		for _, name := range append(p.GoFiles, p.CgoFiles...) {
			files := token.NewFileSet()
			file, err := parser.ParseFile(files, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			for _, decl := range file.Decls {
				key := dir
				if f, ok := decl.(*ast.FuncDecl); ok && textSearches[dir] == "" {
					key += " " + f.Name.Name
				}
				for _, at := range findTextSearches(decl) {
					delete(unused, key)
					if textSearches[key] == "" {
						t.Errorf("%s (%s) searches a text; give the cause a code in internal/codes and compare that", files.Position(at), key)
					}
				}
			}
		}
	}
	for key := range unused {
		t.Errorf("%s searches no text any more; remove it from textSearches", key)
	}
}

func TestTextSearchesAreFound(t *testing.T) {
	for code, want := range map[string]int{
		`strings.Contains(err.Error(), "x")`:                         1,
		`strings.HasPrefix(strings.ToLower(c.Reason), prefix)`:       1,
		`pattern.MatchString(reason)`:                                1,
		`_ = r.Reason == guest.ReasonDone`:                           1,
		`switch p.Detail { case "x": }`:                              1,
		`text := err.Error(); strings.Cut(text, "x")`:                1,
		`_ = r.Reason != "" && r.Reason == old.Reason`:               0,
		`strings.Contains(name, "x"); fmt.Println("x", err.Error())`: 0,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func f() { "+code+" }", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(findTextSearches(file)); got != want {
			t.Errorf("%s: found %d searches, want %d", code, got, want)
		}
	}
}

var searchFunction = regexp.MustCompile(`^(Contains|HasPrefix|HasSuffix|Cut(Prefix|Suffix)?|(Last)?Index|EqualFold|MatchString|Find(All)?String\w*)$`)

var harmless = regexp.MustCompile(`^(""|nil|(\w+\.)?last\w+)$`)

// findTextSearches returns the places that search a reason or an error's text, or compare one with
// a fixed text. It judges by names, and follows assignments to local variables.
func findTextSearches(code ast.Node) (found []token.Pos) {
	variables := map[string]bool{"reason": true}
	var isText func(ast.Expr) bool
	isText = func(e ast.Expr) bool {
		switch e := e.(type) {
		case *ast.Ident:
			return variables[e.Name]
		case *ast.SelectorExpr:
			return slices.Contains([]string{"Reason", "reason", "Detail", "Error"}, e.Sel.Name)
		case *ast.CallExpr:
			f, ok := e.Fun.(*ast.SelectorExpr)
			return ok && (f.Sel.Name == "Error" && len(e.Args) == 0 || (f.Sel.Name == "ToLower" || f.Sel.Name == "TrimSpace") && slices.ContainsFunc(e.Args, isText))
		}
		return false
	}
	// A comparison with no text, or with the last one to avoid repeating it, decides nothing.
	isHarmless := func(e ast.Expr) bool { return harmless.MatchString(types.ExprString(e)) }
	ast.Inspect(code, func(n ast.Node) bool {
		searches := false
		switch n := n.(type) {
		case *ast.AssignStmt:
			for i, value := range n.Rhs {
				if name, ok := n.Lhs[i].(*ast.Ident); ok && isText(value) {
					variables[name.Name] = true
				}
			}
		case *ast.CallExpr:
			f, ok := n.Fun.(*ast.SelectorExpr)
			searches = ok && searchFunction.MatchString(f.Sel.Name) && len(n.Args) > 0 && isText(n.Args[0])
		case *ast.BinaryExpr:
			searches = (n.Op == token.EQL || n.Op == token.NEQ) && isText(n.X) != isText(n.Y) && !isHarmless(n.X) && !isHarmless(n.Y)
		case *ast.SwitchStmt:
			searches = isText(n.Tag)
		}
		if searches {
			found = append(found, n.Pos())
		}
		return true
	})
	return found
}
