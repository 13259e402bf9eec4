package main

import (
	"github.com/spf13/pflag"

	storerun "github.com/formthefog/formation/store/run"
)

// replicateFlag is --replicate.
type replicateFlag storerun.Replication

// addFlag adds the flag. scope ends its description.
func (r *replicateFlag) addFlag(f *pflag.FlagSet, scope string) {
	f.Var(r, "replicate", "keep copies of the data on other nodes: sync, strict, async or off; sync,copies=2 also sets their number"+scope)
}

func (r *replicateFlag) Set(text string) error {
	parsed, err := storerun.ParseReplication(text)
	*r = replicateFlag(parsed)
	return err
}

func (r *replicateFlag) String() string { return storerun.Replication(*r).String() }
func (r *replicateFlag) Type() string   { return "MODE" }
