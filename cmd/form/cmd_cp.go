package main

import (
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/filecopy"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newCpCommand(a *app) *cobra.Command {
	var r filecopy.Request
	c := &cobra.Command{
		Use: "cp SRC DST", Short: "copy files between this machine and an instance",
		Long: `Copies a file or a folder, as docker cp does. One of SRC and DST is INSTANCE[/N]:PATH, with a
PATH relative to /. Start a local path with ./ if it contains a colon.

If DST is a folder, SRC goes into it; SRC/. copies only the content of a folder. Otherwise the
copy is named DST. A local - stands for a tar archive on standard input or output. Nothing is
replaced until all files have arrived.

Files in the instance belong to root, or to USER with USER@INSTANCE:PATH. They count as files
that the app has written, and so stay through releases.`,
		Example: "  form cp dump.sql postgres@db:/tmp/\n  form cp web/1:/var/log/app ./logs\n  form cp site/. web/0:/www",
		Args:    argsBetween(2, 2, "a source and a destination"),
		RunE: func(cmd *cobra.Command, args []string) error {
			instance, upload, err := a.parseCopy(args[0], args[1], &r)
			if err != nil {
				return err
			}
			return a.withInstance(cmd.Context(), instance, func(c *client.Client, i api.Instance, h client.Ref) error {
				verb := guests.CopyFrom
				if upload {
					verb = guests.CopyTo
				}
				done, err := verb(cmd.Context(), c, i, h, r)
				if err != nil || r.Out != nil {
					return err
				}
				return a.p.PrintResult(done, func(io.Writer) {
					a.p.Note("copied %s to %s", phrase.Bytes(uint64(done.Bytes)), args[1])
				})
			})
		},
	}
	c.Flags().BoolVarP(&r.KeepOwners, "archive", "a", false, "keep the numeric owners of files that go to the instance")
	c.Flags().BoolVarP(&r.FollowLink, "follow-link", "L", false, "if SRC is a symbolic link, copy its target")
	return c
}

// splitCopyArg returns the instance of INSTANCE[/N]:PATH, or "" for a local path.
func splitCopyArg(arg string) (instance, path string) {
	instance, path, found := strings.Cut(arg, ":")
	if _, err := client.ParseRef(instance); !found || err != nil || strings.HasPrefix(arg, ".") {
		return "", arg
	}
	return instance, path
}

// parseCopy sets the paths and streams of r.
func (a *app) parseCopy(src, dst string, r *filecopy.Request) (instance string, upload bool, err error) {
	const example = "for example: {form cp notes.txt web:/tmp/}, or {form cp web/0:/tmp/notes.txt .}"
	from, fromPath := splitCopyArg(src)
	to, toPath := splitCopyArg(dst)
	switch {
	case from != "" && to != "":
		return "", false, usererr.Errorf(api.ExitUsage, "both %s and %s are in instances; one must be on this machine", src, dst).
			Hint("to copy into a folder of another instance: {form cp %s -} | {form cp - %s}", src, dst)
	case from == "" && to == "":
		return "", false, usererr.Errorf(api.ExitUsage, "neither %s nor %s is INSTANCE[/N]:PATH", src, dst).Hint(example)
	case fromPath == "" || toPath == "":
		return "", false, usererr.Errorf(api.ExitUsage, "a path is empty").Hint(example)
	case src == "-" && cli.IsTerminal(a.stdin), dst == "-" && cli.IsTerminal(a.stdout):
		return "", false, usererr.Errorf(api.ExitUsage, "- stands for a tar archive, which needs a pipe or a file instead of the terminal").Hint(example)
	case src == "-":
		r.In = a.stdin
	case dst == "-":
		r.Out = a.stdout
	}
	if to != "" {
		r.Local, r.Remote = fromPath, toPath
		return to, true, nil
	}
	r.Local, r.Remote = toPath, fromPath
	return from, false, nil
}
