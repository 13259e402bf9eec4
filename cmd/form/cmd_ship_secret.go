package main

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
)

// secretFlags are the secrets that a ship sets: NAME=FILE, or NAME with the value on standard
// input.
type secretFlags struct {
	files, vars, envFiles []string
	sitePassword          string // a file
}

func (o *secretFlags) addFlags(f *pflag.FlagSet) {
	f.StringArrayVar(&o.files, "secret", nil, "set a secret before the instance starts: NAME=FILE, or NAME to read standard input (repeatable)")
	f.StringArrayVar(&o.vars, "secret-env", nil, "like --secret, and also pass it to the entrypoint as an environment variable (repeatable)")
	f.StringVar(&o.sitePassword, "site-password", "",
		"`file` with a password that the visitors of the site need from its first start, or - for standard input; see form site password set")
	f.StringArrayVar(&o.envFiles, "env-file", nil,
		"file of NAME=VALUE lines, each set as by --secret-env; quotes around a value and # comments are removed (repeatable)")
}

// listFiles returns the files that the flags name.
func (o secretFlags) listFiles() []string {
	files := append(slices.Clone(o.envFiles), o.sitePassword)
	for _, arg := range slices.Concat(o.files, o.vars) {
		_, file, _ := strings.Cut(arg, "=")
		files = append(files, file)
	}
	return files
}

// readsStdin reports whether a secret comes from standard input.
func (o secretFlags) readsStdin() bool {
	return o.sitePassword == "-" || slices.ContainsFunc(slices.Concat(o.files, o.vars), func(s string) bool { return !strings.Contains(s, "=") })
}

// readSecrets validates all names, and then reads the values.
func (a *app) readSecrets(o secretFlags) ([]edit.Secret, error) {
	var out []edit.Secret
	var files []string
	stdin := ""
	if o.sitePassword == "-" {
		stdin = "--site-password"
	}
	for n, arg := range slices.Concat(o.files, o.vars) {
		name, file, named := strings.Cut(arg, "=")
		c := edit.Secret{Name: name, Env: n >= len(o.files)}
		switch err := edit.CheckSecret(name, nil, c.Env); {
		case err != nil:
			return nil, err
		case slices.ContainsFunc(out, func(o edit.Secret) bool { return o.Name == name }):
			return nil, usererr.Errorf(api.ExitUsage, "secret %s is given twice", name)
		case named && file == "":
			return nil, usererr.Errorf(api.ExitUsage, "--secret %s= names no file", name).
				Hint("to read the value from standard input: --secret %s", name)
		case !named && stdin != "" && !cli.IsTerminal(a.stdin):
			return nil, usererr.Errorf(api.ExitUsage, "both %s and %s read standard input, which can carry only one value", stdin, name).
				Hint("read one from a file: --secret %s=FILE", name)
		case !named:
			stdin = name
		}
		out, files = append(out, c), append(files, file)
	}
	fromFiles, err := readEnvFiles(o.envFiles, out)
	if err != nil {
		return nil, err
	}
	if n := len(out) + edit.CountSecrets(fromFiles); n > appspec.MaxSecrets {
		return nil, usererr.Errorf(api.ExitUsage, "%d secrets; an instance has at most %d", n, appspec.MaxSecrets)
	}
	for i := range out {
		c := &out[i]
		if c.Value, err = a.readSecretValue(c.Name, secretOptions{file: files[i]}); err == nil {
			err = edit.CheckSecret(c.Name, c.Value, c.Env)
		}
		if err != nil {
			return nil, err
		}
	}
	if o.sitePassword != "" {
		secret, err := a.readSitePasswordSecret(o.sitePassword)
		return append(append(out, fromFiles...), secret), err
	}
	return append(out, fromFiles...), nil
}

// describeEnvFiles returns ship.Request.EnvFiles. It skips pipes and standard input, whose names tell nothing about their source.
func describeEnvFiles(names []string) (files []checkout.EnvFile, err error) {
	for _, name := range names {
		if info, err := os.Stat(name); err != nil {
			return nil, err
		} else if !info.Mode().IsRegular() || strings.HasPrefix(name, "/dev/") {
			continue
		}
		vars, err := readEnvFile(name)
		if err != nil {
			return nil, err
		}
		f := checkout.EnvFile{Values: map[string]string{}}
		for _, v := range vars {
			f.Values[v.name] = v.value
		}
		if f.Name, err = filepath.Abs(name); err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	return files, nil
}

// readEnvFiles reads the variables in files as secrets; a later file wins. It refuses a variable
// that is also in flags. If there are too many for one secret each, it packs them into a bundle.
func readEnvFiles(files []string, flags []edit.Secret) (out []edit.Secret, err error) {
	values := map[string]string{}
	for _, file := range files {
		vars, err := readEnvFile(file)
		if err != nil {
			return nil, err
		}
		for _, v := range vars {
			if err := edit.CheckSecret(v.name, []byte(v.value), true); err != nil {
				return nil, err
			}
			if slices.ContainsFunc(flags, func(o edit.Secret) bool { return o.Name == v.name }) {
				return nil, usererr.Errorf(api.ExitUsage, "secret %s is given twice: by a flag and by %s", v.name, file)
			}
			values[v.name] = v.value
		}
	}
	bundled := len(values) > 0 && len(flags)+len(values) > appspec.MaxSecrets
	if bundled {
		if out, err = ship.BundleVariables(values); err != nil {
			return nil, err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		// An earlier value in a secret of its own would hide the new value in the bundle.
		c := edit.Secret{Name: name, Env: true, Remove: bundled}
		if !bundled {
			c.Value = []byte(values[name])
		}
		out = append(out, c)
	}
	return out, nil
}
