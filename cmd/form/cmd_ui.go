package main

import (
	"bufio"
	"context"
	"errors"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/multiformats/go-multiaddr"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/browser"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/internal/wakeup"
)

func newUICommand(a *app) *cobra.Command {
	var cfg console.Config
	var noOpen bool
	cmd := &cobra.Command{
		Use: "ui [INSTANCE]", Short: "open the console in a browser", Args: argsBetween(0, 1, "at most one instance"),
		Long: `Serves the console on this machine, prints its link and opens it. The console signs with
your key, and reaches the swarm as the other commands do. It serves until you stop it.

The link works once, within five minutes. Press Enter for another. The console deploys
only from the present folder and the folders below it.`,
		Example: `  form ui
  form ui web --read-only
  ssh -t -L 8700:127.0.0.1:8700 root@server form ui --listen 127.0.0.1:8700`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.serveConsole(cmd.Context(), cfg, argOr(args, 0, ""), !noOpen)
		},
	}
	f := cmd.Flags()
	f.BoolVar(&noOpen, "no-open", false, "only print the link")
	f.StringVar(&cfg.Listen, "listen", "127.0.0.1:0", "loopback address and port; port 0 chooses a free one")
	f.BoolVar(&cfg.ReadOnly, "read-only", false, "allow no change and no terminal")
	f.DurationVar(&cfg.LockAfter, "lock-after", time.Hour, "lock the console after this time without input (0: never)")
	return cmd
}

func (a *app) serveConsole(ctx context.Context, cfg console.Config, instance string, open bool) error {
	if cfg.LockAfter < 0 {
		return usererr.Errorf(api.ExitUsage, "--lock-after: %s is negative", cfg.LockAfter)
	}
	folder, err := os.Getwd()
	if err != nil {
		return err
	}
	if cfg.Flags, err = a.listFlagsToCopy(); err != nil {
		return err
	}
	swarm, err := a.newRedialer(true)
	if err != nil {
		return err
	}
	defer swarm.Close()
	if err := swarm.Use(ctx, func(c *client.Client) error { return checkConsoleStart(ctx, c, instance) }); err != nil {
		return err
	}
	cfg.Swarm, cfg.Routes, cfg.Logger = swarm, console.Pages(route.Machine{Folder: folder, Environ: os.Environ()}), a.logger()
	server, err := console.New(cfg)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- server.Run(ctx) }()
	return a.offerLinks(ctx, server, instance, open, ended)
}

// listFlagsToCopy returns the global flags without which a command could reach another kit, swarm or node
// than the console does. A ticket is a secret, so the user must fill it in.
func (a *app) listFlagsToCopy() (flags []console.Flag, err error) {
	const hidden = "TICKET"
	add := func(name, value string) {
		if value != "" {
			flags = append(flags, console.Flag{Name: name, Value: value})
		}
	}
	if a.flags.config != "" {
		kit, err := filepath.Abs(a.flags.config)
		if err != nil {
			return nil, err
		}
		add("config", kit)
	}
	add("api", a.flags.api)
	for _, peer := range a.flags.peers {
		if _, err := multiaddr.NewMultiaddr(peer); err != nil {
			peer = hidden
		}
		add("peer", peer)
	}
	ticket := a.flags.ticket
	if _, isPublic := wellknown.ParseAddress(ticket); ticket != "" && !isPublic {
		ticket = hidden
	}
	add("ticket", ticket)
	return flags, nil
}

// checkConsoleStart fails in the terminal, where the user still looks, if the instance does not exist.
func checkConsoleStart(ctx context.Context, c *client.Client, instance string) error {
	if instance == "" {
		return nil
	}
	ref, err := client.ParseWholeRef(instance)
	if err == nil {
		_, _, err = c.Find(ctx, ref)
	}
	return err
}

// offerLinks prints a link, and another for each line on stdin, until the server has ended.
func (a *app) offerLinks(ctx context.Context, server *console.Console, instance string, open bool, ended <-chan error) (err error) {
	// As a background job, form would be stopped for reading its terminal. Now the read fails instead.
	signal.Ignore(syscall.SIGTTIN)
	entered := make(chan struct{})
	go func() {
		for lines := bufio.NewScanner(a.stdin); lines.Scan(); {
			if !wakeup.Put(ctx, entered, struct{}{}) {
				return
			}
		}
	}()
	opener := browser.Opener{Getenv: a.getenv}
	defer func() { err = errors.Join(err, opener.Close()) }()
	a.p.Note("The console runs until you press Ctrl-C. Each link works once; press Enter for another.")
	for {
		link := server.NewLink(instance)
		if open {
			if err := opener.Open(server.NewLink(instance)); err != nil {
				a.p.Note("open the link yourself: %v", err)
			}
		}
		if err := a.p.Event(map[string]string{"url": link}, link); err != nil {
			return err
		}
		select {
		case err := <-ended:
			return err
		case <-entered:
			open = false
		}
	}
}
