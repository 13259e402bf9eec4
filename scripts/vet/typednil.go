package main

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"

	"golang.org/x/tools/go/analysis"
	"golang.org/x/tools/go/ssa"
)

// analyzer reports a possibly nil pointer that is converted to an interface, if that interface may
// later be compared with nil: a function returns it, or a variable or field stores it.
//
// A pointer may be nil when
//   - it came from a call together with an error or a bool, and none of them has been checked,
//   - it was read from a map,
//   - it is the literal nil, or a variable that may never have been assigned,
//   - it came from a function of the same package that returns nil somewhere.
//
// Everything else counts as not nil: parameters, fields, and results of other packages' functions
// that return no error. The analyzer uses no facts about other packages, so go vet need not analyse
// the dependencies.
var analyzer = &analysis.Analyzer{
	Name: "typednil",
	Doc:  "report nil pointers that become interfaces which are not nil",
	Run:  run,
}

func run(pass *analysis.Pass) (any, error) {
	prog := ssa.NewProgram(pass.Fset, 0)
	prog.SetNoReturn(neverReturns)
	for _, p := range pass.Pkg.Imports() {
		prog.CreatePackage(p, nil, nil, true)
	}
	pkg := prog.CreatePackage(pass.Pkg, pass.Files, pass.TypesInfo, false)
	pkg.Build()
	c := &checker{pass: pass, pkg: pkg, returnsNil: map[funcResult]bool{}, reported: map[token.Pos]bool{}}
	for _, file := range pass.Files {
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok {
				if fn := prog.FuncValue(pass.TypesInfo.Defs[f.Name].(*types.Func)); fn != nil {
					c.checkFunction(fn)
				}
			}
		}
	}
	if init := pkg.Func("init"); init != nil { // initializers of package variables
		c.checkFunction(init)
	}
	return nil, nil
}

// neverReturns reports whether f is one of the common functions that exit after an error.
func neverReturns(f *types.Func) bool {
	if f.Pkg() == nil {
		return false
	}
	switch f.Pkg().Path() + "." + f.Name() {
	case "os.Exit", "runtime.Goexit", "log.Fatal", "log.Fatalf", "log.Fatalln", "testing.Fatal", "testing.Fatalf",
		"testing.FailNow", "testing.Skip", "testing.Skipf", "testing.SkipNow":
		return true
	}
	return false
}

type checker struct {
	pass       *analysis.Pass
	pkg        *ssa.Package
	returnsNil map[funcResult]bool // cached results for the package's own functions
	reported   map[token.Pos]bool
}

type funcResult struct {
	fn    *ssa.Function
	index int
}

func (c *checker) checkFunction(fn *ssa.Function) {
	for _, inner := range fn.AnonFuncs {
		c.checkFunction(inner)
	}
	for _, block := range fn.Blocks {
		for _, instr := range block.Instrs {
			m, ok := instr.(*ssa.MakeInterface)
			if !ok || !hidesNil(m) || !comparedWithNil(m, map[ssa.Value]bool{}) {
				continue
			}
			if why := c.mayBeNil(m.X, block, map[ssa.Value]bool{}); why != "" {
				c.reportConversion(m, why)
			}
		}
	}
}

func (c *checker) reportConversion(m *ssa.MakeInterface, why string) {
	pos := reportPosition(m)
	if c.reported[pos] {
		return
	}
	c.reported[pos] = true
	q := types.RelativeTo(c.pass.Pkg)
	c.pass.Reportf(pos, "%s becomes a %s that is not nil: %s; return or assign an explicit nil",
		types.TypeString(m.X.Type(), q), types.TypeString(m.Type(), q), why)
}

// reportPosition returns the position of a conversion. For an implicit one it returns the position
// of the return statement, or else of the operand.
func reportPosition(m *ssa.MakeInterface) token.Pos {
	if m.Pos().IsValid() {
		return m.Pos()
	}
	for _, r := range *m.Referrers() {
		if r, ok := r.(*ssa.Return); ok && r.Pos().IsValid() {
			return r.Pos()
		}
	}
	from := m.X
	if part, ok := from.(*ssa.Extract); ok {
		from = part.Tuple
	}
	if from.Pos().IsValid() {
		return from.Pos()
	}
	return m.Parent().Pos()
}

// hidesNil reports whether a nil operand would be mistaken for a usable value. Nil slices and maps
// are usable, unless the interface is error, where nil means success.
func hidesNil(m *ssa.MakeInterface) bool {
	switch m.X.Type().Underlying().(type) {
	case *types.Pointer, *types.Chan:
		return true
	case *types.Map, *types.Slice, *types.Signature:
		return isError(m.Type())
	}
	return false
}

// comparedWithNil reports whether v reaches a place where it can be compared with nil. Call
// arguments do not count, because most go to fmt and log.
func comparedWithNil(v ssa.Value, seen map[ssa.Value]bool) bool {
	if seen[v] || isEmptyInterface(v.Type()) {
		return false
	}
	seen[v] = true
	for _, r := range *v.Referrers() {
		switch r := r.(type) {
		case *ssa.Return:
			return true
		case *ssa.Store:
			if _, element := r.Addr.(*ssa.IndexAddr); r.Val == v && !element {
				return true
			}
		case *ssa.BinOp:
			if isNil(r.X) || isNil(r.Y) {
				return true
			}
		case *ssa.Phi, *ssa.ChangeInterface:
			if comparedWithNil(r.(ssa.Value), seen) {
				return true
			}
		}
	}
	return false
}

// isEmptyInterface reports whether t is any, whose values are printed, encoded or type-switched.
func isEmptyInterface(t types.Type) bool {
	i, ok := t.Underlying().(*types.Interface)
	return ok && i.Empty()
}

func isNil(v ssa.Value) bool {
	c, ok := v.(*ssa.Const)
	return ok && c.IsNil()
}

// mayBeNil returns the reason why v may be nil at the end of a block, or "".
func (c *checker) mayBeNil(v ssa.Value, at *ssa.BasicBlock, seen map[ssa.Value]bool) string {
	if seen[v] || isChecked(v, at) {
		return ""
	}
	seen[v] = true
	switch v := v.(type) {
	case *ssa.Const:
		if v.IsNil() {
			return "it is nil"
		}
	case *ssa.ChangeType:
		return c.mayBeNil(v.X, at, seen)
	case *ssa.Phi:
		for i, edge := range v.Edges {
			if isChecked(edge, at) {
				continue
			}
			if why := c.mayBeNil(edge, v.Block().Preds[i], seen); why != "" {
				return why
			}
		}
	case *ssa.Lookup:
		return "the map may have no such entry"
	case *ssa.Call:
		if c.callReturnsNil(v, 0) {
			return v.Call.StaticCallee().Name() + " may return nil"
		}
	case *ssa.Extract:
		return c.partMayBeNil(v)
	case *ssa.UnOp:
		if alloc, ok := v.X.(*ssa.Alloc); ok && v.Op == token.MUL {
			return variableMayBeNil(alloc, v, at)
		}
	}
	return ""
}

// partMayBeNil is mayBeNil for one of several results whose error or bool is unchecked.
func (c *checker) partMayBeNil(v *ssa.Extract) string {
	switch from := v.Tuple.(type) {
	case *ssa.Lookup, *ssa.TypeAssert, *ssa.UnOp:
		return "its ok is not checked"
	case *ssa.Call:
		results := from.Call.Signature().Results()
		last := results.At(results.Len() - 1).Type()
		if v.Index < results.Len()-1 && isError(last) {
			return "the call's error is not checked"
		}
		if c.callReturnsNil(from, v.Index) {
			return from.Call.StaticCallee().Name() + " may return nil"
		}
	}
	return ""
}

// callReturnsNil reports whether the callee is in this package and returns nil somewhere.
func (c *checker) callReturnsNil(call *ssa.Call, index int) bool {
	fn := call.Call.StaticCallee()
	if fn == nil || fn.Pkg != c.pkg {
		return false
	}
	key := funcResult{fn, index}
	if known, ok := c.returnsNil[key]; ok {
		return known
	}
	c.returnsNil[key] = false // ends recursion
	for _, block := range fn.Blocks {
		if r, ok := block.Instrs[len(block.Instrs)-1].(*ssa.Return); ok && c.mayBeNil(r.Results[index], block, map[ssa.Value]bool{}) != "" {
			c.returnsNil[key] = true
		}
	}
	return c.returnsNil[key]
}

// variableMayBeNil is mayBeNil for a variable that closures share, where the order of assignments
// is unknown. The variable counts as not nil after any check of it or of an error, if it was
// initialized, or if its address was passed on, as to errors.As.
func variableMayBeNil(alloc *ssa.Alloc, load *ssa.UnOp, at *ssa.BasicBlock) string {
	if !alloc.Heap {
		return ""
	}
	for _, r := range *alloc.Referrers() {
		switch r := r.(type) {
		case *ssa.Store:
			if r.Val == alloc || r.Block().Dominates(load.Block()) {
				return ""
			}
		case *ssa.UnOp, *ssa.MakeClosure, *ssa.DebugRef:
		default:
			return ""
		}
	}
	for d := at; d != nil; d = d.Idom() {
		if cond := nilCheckBefore(d); cond != nil && (isError(cond.X.Type()) || isLoadOf(cond.X, alloc)) {
			return ""
		}
	}
	return "nothing may have been assigned to it"
}

func isLoadOf(v ssa.Value, alloc *ssa.Alloc) bool {
	u, ok := v.(*ssa.UnOp)
	return ok && u.X == alloc
}

func isError(t types.Type) bool { return types.Identical(t, types.Universe.Lookup("error").Type()) }

// isChecked reports whether every path to the block checks v, or its error or bool.
func isChecked(v ssa.Value, at *ssa.BasicBlock) bool {
	extract, several := v.(*ssa.Extract)
	for d := at; d != nil; d = d.Idom() {
		cond, taken := conditionBefore(d)
		if cond == nil || d.Idom() == nil {
			continue
		}
		for {
			not, ok := cond.(*ssa.UnOp)
			if !ok || not.Op != token.NOT {
				break
			}
			cond, taken = not.X, !taken
		}
		if other, ok := cond.(*ssa.Extract); ok && several && other.Tuple == extract.Tuple && taken {
			return true // if v, ok := …; ok
		}
		cmp, ok := cond.(*ssa.BinOp)
		if !ok || !isNil(cmp.Y) {
			continue
		}
		equal := (cmp.Op == token.EQL) == taken
		if cmp.X == v && !equal {
			return true
		}
		if several && equal && isError(cmp.X.Type()) && stemsFrom(cmp.X, extract.Tuple, map[ssa.Value]bool{}) {
			return true
		}
	}
	return false
}

// stemsFrom reports whether v is a part of tuple, or a variable that may contain one.
func stemsFrom(v, tuple ssa.Value, seen map[ssa.Value]bool) bool {
	if seen[v] {
		return false
	}
	seen[v] = true
	switch v := v.(type) {
	case *ssa.Extract:
		return v.Tuple == tuple
	case *ssa.Phi:
		return slices.ContainsFunc(v.Edges, func(edge ssa.Value) bool { return stemsFrom(edge, tuple, seen) })
	case *ssa.UnOp: // a variable shared with a closure, such as a named result with defer
		alloc, ok := v.X.(*ssa.Alloc)
		if !ok {
			return false
		}
		for _, r := range *alloc.Referrers() {
			if s, ok := r.(*ssa.Store); ok && s.Addr == alloc && stemsFrom(s.Val, tuple, seen) {
				return true
			}
		}
	}
	return false
}

// nilCheckBefore returns the comparison with nil that leads to b, if any.
func nilCheckBefore(b *ssa.BasicBlock) *ssa.BinOp {
	cond, _ := conditionBefore(b)
	cmp, ok := cond.(*ssa.BinOp)
	if !ok || !isNil(cmp.Y) {
		return nil
	}
	return cmp
}

// conditionBefore returns the condition of the only branch that leads to b, or nil, and its value in b.
func conditionBefore(b *ssa.BasicBlock) (cond ssa.Value, taken bool) {
	if len(b.Preds) != 1 {
		return nil, false
	}
	before := b.Preds[0]
	branch, ok := before.Instrs[len(before.Instrs)-1].(*ssa.If)
	if !ok {
		return nil, false
	}
	return branch.Cond, before.Succs[0] == b
}
