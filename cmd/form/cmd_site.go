package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/sites/gather"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/textfile"
)

func newSiteCommand(a *app) *cobra.Command {
	return newGroupCommand("site", "protect a public site with a password, and read its requests", newSiteLogCommand(a),
		newGroupCommand("password", "manage the password of an instance's site", newSitePasswordSetCommand(a), newSitePasswordRmCommand(a)))
}

func newSitePasswordSetCommand(a *app) *cobra.Command {
	var r secrets.SitePassword
	var file string
	var except []string
	c := &cobra.Command{
		Use: "set INSTANCE", Short: "ask the visitors of a site for a password",
		Long: `Reads the password from standard input, from --from-file, or from a prompt on the terminal.
The instance's hosts then ask for it by HTTP basic authentication, under every name of the site
and on every public TCP port. The command returns once they do. No VM restarts, but open
connections to those ports end.

A later call changes the password, and keeps --user and --except-port unless you give them.`,
		Example: "  form site password set web\n  pwgen 20 1 | tee password.txt | form site password set web --user team",
		Args:    argsBetween(1, 1, "one INSTANCE; the password comes on standard input"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if r.Except, err = secrets.ParseExceptedPorts(except); err != nil {
				return err
			}
			if r.Password, err = a.readSitePassword(file); err != nil {
				return err
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				secrets.DescribeSitePassword(cmd.Context(), i)
				done, err := secrets.SetSitePassword(cmd.Context(), c, i, r)
				if err != nil {
					return err
				}
				return a.p.PrintResult(done, func(w io.Writer) {
					fmt.Fprintf(w, "%s asks for the password of the user %s\n", i.Name, done.User)
					for _, port := range done.Except {
						fmt.Fprintf(w, "port %d needs no password\n", port)
					}
				})
			})
		},
	}
	c.Flags().StringVar(&r.User, "user", "", "the user name that visitors enter (default: "+sitepass.DefaultUser+")")
	c.Flags().StringVar(&file, "from-file", "", "read the password from a file")
	c.Flags().StringSliceVar(&except, "except-port", nil, "further public TCP `ports` that need no password, such as a database's, or none")
	return c
}

// readSitePassword reads a file, or with "" or "-" standard input. It never takes the password from an
// argument, which other users could see.
func (a *app) readSitePassword(file string) (string, error) {
	const limit = 8 * sitepass.MaxPassword // more than any encoding of a valid password
	var b []byte
	var err error
	switch {
	case file != "" && file != "-":
		b, err = packer.ReadFileStart(file, limit)
	case cli.IsTerminal(a.stdin):
		return a.readPassword("password of the site: ")
	default:
		b, err = io.ReadAll(io.LimitReader(a.stdin, limit))
	}
	if err != nil {
		return "", err
	}
	return strings.TrimRight(textfile.Decode(b), "\r\n"), nil
}

func (a *app) readSitePasswordSecret(file string) (edit.Secret, error) {
	password, err := a.readSitePassword(file)
	if err != nil {
		return edit.Secret{}, err
	}
	return ship.SitePasswordSecret(password)
}

// readServicePasswords reads the values of form up --site-password.
func (a *app) readServicePasswords(values []string) (_ map[string]edit.Secret, err error) {
	secrets := map[string]edit.Secret{}
	for _, value := range values {
		service, file, _ := strings.Cut(value, "=")
		if _, isRepeated := secrets[service]; isRepeated || file == "" {
			return nil, usererr.Errorf(api.ExitUsage, "--site-password needs SERVICE=FILE, once for a service").Hint("for example: --site-password admin=password.txt")
		}
		if secrets[service], err = a.readSitePasswordSecret(file); err != nil {
			return nil, err
		}
	}
	return secrets, nil
}

func newSitePasswordRmCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "rm INSTANCE", Short: "open a site to everybody again", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, _ []string) error {
			secrets.DescribeOpenSite(ctx, i)
			if err := secrets.RemoveSitePassword(ctx, c, i); err != nil {
				return err
			}
			return a.answerChange(i, "its site needs no password")
		}),
	}
}

func newSiteLogCommand(a *app) *cobra.Command {
	var r gather.Request
	var since string
	c := &cobra.Command{
		Use: "log INSTANCE", Short: "print the requests that an instance's site has received",
		Long: `Prints the HTTP requests that all ingress nodes have served for the instance, oldest first: the
time at which the answer ended, the ingress, the client, the status, the method and URL, the bytes
and the duration of the answer, the referring site, and the user agent.

An ingress keeps requests for at most 7 days, and at most 64 MiB for each owner. It records no
query strings, and only a client's network unless its operator has chosen --ingress-log full.`,
		Example: "  form site log -f web\n  form site log --since 1h --json web",
		Args:    argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if r.Since, err = parseSince(since, time.Now()); err != nil {
				return err
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				source, err := gather.SourceOf(c, i)
				if err != nil {
					return err
				}
				err = gather.Run(cmd.Context(), source, r, func(l gather.Line) error {
					if l.Dropped > 0 {
						a.p.Warn("node %s could not record %s", l.NodeName, phrase.Count(l.Dropped, "earlier request"))
					}
					return a.p.Event(l, formatRequest(l))
				})
				if r.Follow {
					return ignoreInterrupt(cmd.Context(), err)
				}
				return err
			})
		},
	}
	c.Flags().BoolVarP(&r.Follow, "follow", "f", false, "keep printing new requests")
	c.Flags().IntVarP(&r.Tail, "tail", "n", 0, "print only this many requests from the end (0: all)")
	c.Flags().StringVar(&since, "since", "", "print only requests since a duration ago (90s, 1h, 2d) or a time (local, unless it has a zone)")
	return c
}

func formatRequest(l gather.Line) string {
	status := strconv.Itoa(l.Status)
	if l.Status == 0 {
		status = "left"
	} else if l.Broken {
		status += "-broken"
	}
	return fmt.Sprintf("%s %s %s %s %s %s://%s%s %dB %.1fms %s %q", l.Time.Format("2006-01-02T15:04:05.000Z07:00"), l.NodeName, cmp.Or(l.Client, "-"),
		status, l.Method, l.Scheme, l.Host, l.Path, l.Bytes, l.Seconds*1000, cmp.Or(l.Referrer, "-"), l.UserAgent)
}
