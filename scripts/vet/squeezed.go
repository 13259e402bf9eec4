package main

import (
	"go/ast"
	"go/types"
	"slices"

	"golang.org/x/tools/go/analysis"
)

// squeezed reports an if that begins with a statement whose result its condition does not use. A reader takes such a
// statement for a part of the condition, and misses its effect.
var squeezed = &analysis.Analyzer{
	Name: "squeezed",
	Doc:  "report statements in an if that its condition does not use",
	Run:  findSqueezed,
}

func findSqueezed(pass *analysis.Pass) (any, error) {
	for _, file := range pass.Files {
		for node := range ast.Preorder(file) {
			if s, ok := node.(*ast.IfStmt); ok && s.Init != nil && !usesResult(s.Cond, s.Init) {
				pass.Reportf(s.Init.Pos(), "the condition does not use this statement; give the statement its own line")
			}
		}
	}
	return nil, nil
}

// usesResult reports whether a condition names a variable that a statement sets, in whole or in part.
func usesResult(condition ast.Expr, s ast.Stmt) bool {
	var targets []ast.Expr
	switch s := s.(type) {
	case *ast.AssignStmt:
		targets = s.Lhs
	case *ast.IncDecStmt:
		targets = []ast.Expr{s.X}
	}
	for node := range ast.Preorder(condition) {
		name, ok := node.(*ast.Ident)
		if ok && slices.ContainsFunc(targets, func(target ast.Expr) bool { return variableOf(target) == name.Name }) {
			return true
		}
	}
	return false
}

// variableOf returns x for x, x.field, x[i] and *x.
func variableOf(e ast.Expr) string {
	switch e := ast.Unparen(e).(type) {
	case *ast.SelectorExpr:
		return variableOf(e.X)
	case *ast.IndexExpr:
		return variableOf(e.X)
	case *ast.StarExpr:
		return variableOf(e.X)
	case *ast.CallExpr:
		return variableOf(e.Fun)
	}
	return types.ExprString(e)
}
