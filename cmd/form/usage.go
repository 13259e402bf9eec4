package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/spell"
)

// flagValues describes the values that each type of flag accepts.
var flagValues = map[string]string{
	"int": "a whole number", "int64": "a whole number", "uint": "a whole number of 0 or more", "uint16": "a whole number from 0 to 65535",
	"count": "no value", "float64": "a number", "duration": "a time such as 90s, 5m or 2h", "bool": "true or false",
}

// explainFlagError turns an error of the flag parser into a message for the user.
func explainFlagError(cmd *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	var invalid *pflag.InvalidValueError
	var missing *pflag.ValueRequiredError
	usage := cmd.CommandPath() + " --help"
	switch {
	case errors.As(err, &unknown) && unknown.GetSpecifiedShortnames() != "" && strings.Trim(unknown.GetSpecifiedShortnames(), "0123456789") == "":
		return cli.Errorf(api.ExitUsage, "-%s is read as a flag, which %s does not have; numbers must not be negative",
			unknown.GetSpecifiedShortnames(), cmd.CommandPath()).Hint("for usage: %s", usage)
	case errors.As(err, &unknown):
		e := cli.Errorf(api.ExitUsage, "%w", err)
		if near := spell.Nearest(unknown.GetSpecifiedName(), flagNames(cmd)); near != "" && unknown.GetSpecifiedShortnames() == "" {
			e.Hint("did you mean --%s?", near)
		}
		return e.Hint("for usage: %s", usage)
	case errors.As(err, &invalid):
		f := invalid.GetFlag()
		want, known := flagValues[f.Value.Type()]
		if !known {
			return cli.Errorf(api.ExitUsage, "--%s %q: %w", f.Name, invalid.GetValue(), errors.Unwrap(err)).Hint("for usage: %s", usage)
		}
		return cli.Errorf(api.ExitUsage, "--%s takes %s, not %q", f.Name, want, invalid.GetValue()).Hint("for usage: %s", usage)
	case errors.As(err, &missing):
		f := missing.GetFlag()
		return cli.Errorf(api.ExitUsage, "--%s needs a value", f.Name).Hint("--%s: %s", f.Name, f.Usage)
	}
	return fmt.Errorf("%w", err)
}

func flagNames(cmd *cobra.Command) []string {
	var out []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			out = append(out, f.Name)
		}
	})
	return out
}
