package packer

import (
	"reflect"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

// An instance's present pack stands in for the caches and the environment of the machine that made it.

func (d *Draft) recordInputs(r Request, in buildInput) {
	var set []string
	for _, arg := range r.BuildArgs {
		switch _, isSet := in.args[arg]; {
		case strings.Contains(arg, "=") || strings.HasSuffix(strings.ToLower(arg), "_proxy"): // a proxy belongs to the machine
		case isSet:
			set = append(set, arg)
		default:
			d.unsetArgs = append(d.unsetArgs, arg)
		}
	}
	if slices.Sort(set); len(set) > 0 {
		root := *d.Root
		setPackLabel(&root.Run, argsLabel, strings.Join(set, " "))
		d.ID, d.Root = cid.Undef, &root
	}
	// The record of the source covers neither a file that FROM names, nor the options of mounts.
	d.isRepeatable = d.Root.Source != nil && !in.noCache && in.from.name == "" &&
		!slices.ContainsFunc(in.file.Steps, func(s formfile.Step) bool { return len(s.Mounts) > 0 })
}

// DependsOnPresent reports whether CheckArgs or Repeats can have an effect.
func (d Draft) DependsOnPresent() bool { return d.isRepeatable || len(d.unsetArgs) > 0 }

// CheckArgs fails if the environment lacks a build argument that it had for the present pack.
func (d Draft) CheckArgs(present *store.Root) error {
	for name := range strings.FieldsSeq(Label(present.Run, argsLabel)) {
		if slices.Contains(d.unsetArgs, name) {
			return usererr.Errorf(api.ExitUsage, "--build-arg %s: the variable is not set here, and %s was built with a value that is stored nowhere; nothing was changed", name, present.Name).
				Hint("export %s, or omit the flag to use the Dockerfile's default", name)
		}
	}
	return nil
}

// Repeats reports whether the draft has the author, source and settings of the present pack, and yet other files.
func (d Draft) Repeats(present *store.Root) bool {
	root := *d.Root
	root.Layers = present.Layers
	return d.isRepeatable && !store.SameFiles(present.Layers, d.Root.Layers) && reflect.DeepEqual(root, *present)
}
