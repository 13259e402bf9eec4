package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/crdt/stmt"
)

func newConfigCommand(a *app) *cobra.Command {
	return newGroupCommand("config", "work with the kit's configuration", &cobra.Command{
		Use: "check [FILE]", Short: "check the kit's configuration (for a node's, use formd config check)",
		Args: argsBetween(0, 1, "at most one FILE"),
		RunE: func(_ *cobra.Command, args []string) error {
			file := argOr(args, 0, a.kitDir().File())
			return a.runConfigCheck(file)
		},
	})
}

func (a *app) runConfigCheck(file string) error {
	b, err := readSmallFile(file)
	if err != nil {
		return err
	}
	c, err := kit.Parse(file, b)
	if err != nil {
		return err
	}
	d := a.kitDir()
	d.Config = filepath.Dir(file) // paths in the file are relative to its folder
	if err := checkConfig(d, c); err != nil {
		return &kit.ConfigError{Text: fmt.Sprintf("%s: %v", file, err)}
	}
	v := struct {
		File string `json:"file"`
		OK   bool   `json:"ok"`
	}{file, true}
	return a.p.PrintLine(v, file+": ok")
}

// checkConfig validates a kit's configuration and the files that it names. It does not open the
// key.
func checkConfig(d kit.Dir, c kit.Config) error {
	var errs []error
	bad := func(key string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", key, err))
		}
	}
	bad("api", checkAPI(c.API))
	for _, h := range c.Hosts {
		bad("hosts", checkHost(h))
	}
	bad("ticket", checkTicket(c.Ticket))
	if c.Owner != "" {
		_, err := stmt.ParseKey(c.Owner)
		bad("owner", err)
	}
	for _, f := range []struct{ key, named, path string }{
		{"key-file", c.KeyFile, c.KeyPath(d)}, {"password-file", c.PasswordFile, c.PasswordPath(d)},
	} {
		if f.named != "" || f.key == "key-file" && c.Owner != "" {
			bad(f.key, checkReadableFile(f.path))
		}
	}
	for _, s := range c.SSHKeys {
		_, err := kit.ParseAuthorizedKey(s)
		bad("ssh-keys", err)
	}
	for _, s := range c.BasePublishers {
		_, err := stmt.ParseKey(s)
		bad("base-publishers", err)
	}
	return errors.Join(errs...)
}

func checkReadableFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = fmt.Errorf("%s is not a regular file", path)
	}
	return err
}
