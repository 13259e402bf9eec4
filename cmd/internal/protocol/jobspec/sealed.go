package jobspec

import (
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/variable"
)

// A job's command may have a token, so a spec has it sealed like a variable: as its only word.

// CommandName is the name under which commands are sealed. No variable has it.
const CommandName = "(job)"

// FindSealed returns the box of a job's command. It reports false for a plain command, which a stored spec may have.
func FindSealed(instance string, command []string) (variable.Sealed, bool) {
	if len(command) != 1 || !variable.IsSealed(command[0]) {
		return variable.Sealed{}, false
	}
	return variable.Sealed{Instance: instance, Name: CommandName, Text: command[0]}, true
}

// ListSealed returns the boxes of jobs, in the order of their names.
func ListSealed(instance string, jobs map[string]appspec.Job) (list []variable.Sealed) {
	for _, name := range slices.Sorted(maps.Keys(jobs)) {
		if box, isSealed := FindSealed(instance, jobs[name].Command); isSealed {
			list = append(list, box)
		}
	}
	return list
}

// JoinCommand returns the value to seal. No word of a command has a zero byte.
func JoinCommand(command []string) string { return strings.Join(command, "\x00") }

// OpenCommand returns a command in plain words.
func OpenCommand(instance string, command []string, open func(variable.Sealed) (string, error)) ([]string, error) {
	box, isSealed := FindSealed(instance, command)
	if !isSealed {
		return command, nil
	}
	value, err := open(box)
	if err != nil {
		return command, err
	}
	return strings.Split(value, "\x00"), nil
}

// ShowCommand returns the words that stand for a command in a text. A box becomes a few letters, which tell a change.
func ShowCommand(command []string) []string {
	if box, isSealed := FindSealed("", command); isSealed {
		return []string{"sealed:" + box.ID().String()[:6]}
	}
	return command
}
