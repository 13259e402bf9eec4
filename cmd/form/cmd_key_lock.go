package main

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/keycache"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

func newKeyLockCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "lock", Short: "make form ask for the key's password again", Args: noArgs(),
		Long: `After you type a key's password, the key stays unlocked for 15 minutes, in the memory of a
background process. Meanwhile every program of your user can use it. This command ends that at
once, for the keys of all kits. Commands that still run, such as form ui, keep their key.

Set FORM_KEY_CACHE to another time, such as 1h and at most 24h, or to off. Using the key does
not extend the time, and a change of the key file ends it. A password from a variable or a file
unlocks nothing for later commands.`,
		RunE: func(*cobra.Command, []string) error {
			dir, err := meshagent.PrivateDir(a.getenv)
			if err != nil {
				return err
			}
			count, err := keycache.Clear(dir)
			if err != nil {
				return err
			}
			text := "locked"
			if count == 0 {
				text = "no key was unlocked"
			}
			return a.p.PrintLine(map[string]int{"locked": count}, text)
		},
	}
}

func newKeyUnlockCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "unlock", Short: "ask for the key's password now, for later commands that read a pipe and cannot ask", Args: noArgs(),
		RunE: func(*cobra.Command, []string) error {
			key, err := a.openKey()
			if err != nil {
				return err
			}
			return a.p.PrintLine(map[string]stmt.Key{"key": stmt.KeyOf(key)}, "the key opens")
		},
	}
}

func newKeyCacheCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "run-cache", Short: "run the background process that keeps a key unlocked", Hidden: true, Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			var entry keycache.Entry
			err := meshagent.ReadLaunch(a.stdin, &entry)
			if err == nil {
				err = entry.Serve(cmd.Context(), func() error { return meshagent.ReportReady(a.stdout, nil) })
			}
			if err != nil {
				return errors.Join(err, meshagent.ReportReady(a.stdout, err))
			}
			return nil
		},
	}
}

// keyCacheLifetime returns FORM_KEY_CACHE, and 0 if the cache is off.
func (a *app) keyCacheLifetime() (time.Duration, error) {
	text := cmp.Or(a.getenv("FORM_KEY_CACHE"), "15m")
	if text == "off" {
		return 0, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 || d > 24*time.Hour {
		return 0, usererr.Errorf(api.ExitUsage, "FORM_KEY_CACHE: %q is neither off nor a time of at most 24h", text).Hint("for example: export FORM_KEY_CACHE=1h")
	}
	return d, nil
}

func (a *app) keyCacheFor(path string) (*keycache.Cache, error) {
	dir, err := meshagent.PrivateDir(a.getenv)
	if err != nil {
		return nil, err
	}
	return keycache.For(dir, path)
}

// cachedKey returns the key of an encrypted file if it is unlocked, and otherwise nil. askForKey reports
// the problems of the cache.
func (a *app) cachedKey(path string) ed25519.PrivateKey {
	if lifetime, err := a.keyCacheLifetime(); err != nil || lifetime == 0 {
		return nil
	}
	cache, err := a.keyCacheFor(path)
	if err != nil {
		return nil
	}
	return cache.Key()
}

func startKeyCache(entry keycache.Entry) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return meshagent.Start(ctx, []string{self, "key", "run-cache"}, entry, os.DevNull)
}
