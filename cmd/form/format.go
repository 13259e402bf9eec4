package main

import (
	"fmt"
	"io"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

func stringOrEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func keysText(keys []stmt.Key) string { return lists.Join(keys, " ", stmt.Key.String) }

// ifGiven returns a flag's value, or nil if the flag was not given.
func ifGiven[T any](given bool, value T) *T {
	if !given {
		return nil
	}
	return &value
}

// answerEach prints a list, with one line for each item.
func answerEach[T any](a *app, list []T, line func(T) string) error {
	return a.p.PrintResult(list, func(w io.Writer) {
		for _, item := range list {
			fmt.Fprintln(w, line(item))
		}
	})
}

// answerLines is answerEach for items that have their own text.
func answerLines[T fmt.Stringer](a *app, list []T) error { return answerEach(a, list, T.String) }

// answerTable prints a list, with one row for each item.
func answerTable[T any](a *app, list []T, header []string, row func(T) []string) error {
	return a.p.PrintResult(list, func(w io.Writer) { cli.TableOf(w, list, header, row) })
}

// textIf returns text, or "" for a cell or a pair that does not apply.
func textIf(applies bool, text string) string {
	if !applies {
		return ""
	}
	return text
}

func yesOrNo(yes bool) string {
	if yes {
		return "yes"
	}
	return "no"
}
