package main

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"charm.land/huh/v2"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/crdt/stmt"
)

const (
	keyNew    = "new"
	keyImport = "import"
	keyNone   = "none"
	keyKeep   = "keep"
)

type kitOptions struct {
	keyProtection
	yes      bool
	ticket   string
	hosts    []string
	api      string
	key      string
	words    int
	wordFile string
	sshKeys  []string
	on       hostsFlag
	join     bool
	base     bool

	entered string // recovery words typed into the wizard
}

func newKitCommand(a *app) *cobra.Command {
	return newGroupCommand("kit", "set up this machine", newKitInitCommand(a),
		newGroupCommand("operator", "set up a node on this machine", newKitOperatorConfigCommand(a)))
}

func newKitInitCommand(a *app) *cobra.Command {
	var o kitOptions
	c := &cobra.Command{
		Use: "init", Short: "create the kit: your key, your swarm and your SSH key",
		Long: `Asks which swarm and which key to use, and writes the kit, the folder with your key and
settings. Every question has a flag. --yes asks nothing and uses the defaults: a new key
and the local formd. If a kit exists, the command keeps its key and changes only the
settings that you pass.`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.runKitInit(cmd.Context(), o, cmd.Flags().Changed)
		},
	}
	f := c.Flags()
	f.BoolVarP(&o.yes, "yes", "y", false, "ask no questions, and use the defaults")
	f.BoolVar(&o.force, "force", false, "start again: replace the configuration, and with --key new or import also the key")
	f.StringVar(&o.ticket, "ticket", "", "the swarm's ticket, or the domain of a public network")
	f.StringArrayVar(&o.hosts, "host", nil, "multiaddr of a peer to use when no formd runs on this machine (repeatable)")
	f.StringVar(&o.api, "api", "", "unix socket of the local formd (default: formd's default socket)")
	f.StringVar(&o.key, "key", "", "new, import or none (default: keep an existing key, else new)")
	f.IntVar(&o.words, "words", 24, "number of recovery words for a new key: 12 or 24")
	f.StringVar(&o.wordFile, "words-file", "", "file with the recovery words, for --key import (- for standard input)")
	f.StringVar(&o.passwordFile, "password-file", "", "read the key's password from this file")
	f.BoolVar(&o.plain, "no-password", false, "do not encrypt the key")
	f.StringArrayVar(&o.sshKeys, "ssh-key", nil, "additional SSH public key, or file of keys, that may log in to every instance (repeatable)")
	o.on.addFlag(f, "; the default for new instances")
	f.BoolVar(&o.base, "base", false, "also get the default base: from the swarm, from the release of form, or else by a build of a few minutes")
	f.BoolVar(&o.join, "join-formnet", false, "join the mesh permanently, as form net join --permanent does, or else say what is missing")
	return c
}

func (a *app) runKitInit(ctx context.Context, o kitOptions, given func(string) bool) error {
	a.assumeYes = o.yes
	if !o.yes && !a.isInteractive() {
		return usererr.Errorf(api.ExitUsage, "form kit init asks questions, but standard input or standard error is not a terminal").
			Hint("to use the defaults: {form kit init --yes}").Hint("to see the flag for each question: {form kit init --help}")
	}
	dir := a.kitDir()
	c, err := kit.Load(dir)
	if err != nil && !errors.Is(err, kit.ErrNoKit) && !o.force {
		return err
	}
	if o.force {
		c = kit.Config{Owner: c.Owner, KeyFile: c.KeyFile, PasswordFile: c.PasswordFile}
	}
	_, err = os.Lstat(c.KeyPath(dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	haveKey := err == nil
	if o.key == "" {
		o.key = keyNew
		if haveKey {
			o.key = keyKeep
		}
	}
	if !o.yes {
		if err := a.askKit(ctx, &o, haveKey); err != nil {
			return err
		}
	}
	if err := o.check(haveKey); err != nil {
		return err
	}
	if err := o.applyTo(&c, given, a.p); err != nil {
		return err
	}
	if err := a.pinForKit(ctx, o.ticket, o.force); err != nil {
		return err
	}
	if o.base && c.Ticket == "" && a.getenv("FORM_TICKET") == "" {
		c.Ticket = a.localTicket(ctx, c)
	}
	if err = a.writeKit(o, c); err == nil && o.on != nil {
		err = a.pinKitHosts(ctx)
	}
	if err == nil && o.join {
		err = a.joinForKit(ctx)
	}
	if err != nil || !o.base {
		return err
	}
	return a.prepareBase(ctx)
}

// check validates every answer. Call it before writing anything.
func (o *kitOptions) check(haveKey bool) error {
	switch {
	case !slices.Contains([]string{keyNew, keyImport, keyNone, keyKeep}, o.key):
		return usererr.Errorf(api.ExitUsage, "--key: %q is not new, import or none", o.key)
	case haveKey && !o.force && (o.key == keyNew || o.key == keyImport):
		return usererr.Errorf(api.ExitFailed, "a key already exists; if you replace it, only its recovery words can bring it back").
			Hint("to keep it, omit --key").Hint("to replace it, add --force")
	case o.key == keyImport && o.wordFile == "" && o.entered == "":
		return usererr.Errorf(api.ExitUsage, "--key import needs the recovery words").Hint("name a file with --words-file, or use --words-file - for standard input")
	case o.words != 12 && o.words != 24:
		return usererr.Errorf(api.ExitUsage, "--words: %d is neither 12 nor 24", o.words)
	}
	for _, h := range o.hosts {
		if err := checkHost(h); err != nil {
			return err
		}
	}
	if err := checkAPI(o.api); err != nil {
		return err
	}
	return checkTicket(o.ticket)
}

// checkAPI validates a value of --api or FORM_API.
func checkAPI(s string) error {
	if s == "" || strings.HasPrefix(s, "/") || strings.HasPrefix(s, "unix://") && len(s) > len("unix://") {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%q is not unix:///PATH", s).Hint("to connect to a multiaddr, use --peer")
}

func checkTicket(s string) error {
	if _, isAddress := wellknown.ParseAddress(s); s == "" || isAddress {
		return nil
	}
	if _, err := stmt.ParseTicket(s); err != nil {
		return usererr.Errorf(api.ExitUsage, "%w", err).Hint("to get a ticket, run this on a node that has the root key: {form member invite}")
	}
	return nil
}

func checkHost(s string) error {
	if _, err := peer.AddrInfoFromString(s); err != nil {
		return usererr.Errorf(api.ExitUsage, "%q is not a multiaddr that ends in /p2p/12D3Koo…", s).
			Hint("formd prints its multiaddr when it is ready; {form node status} also shows it")
	}
	return nil
}

// applyTo copies the answers into c. Settings without an answer or a flag keep their values.
func (o *kitOptions) applyTo(c *kit.Config, given func(string) bool, p *cli.Printer) error {
	if o.ticket != "" || given("ticket") {
		if o.ticket == "" && c.Ticket == "" {
			p.Warn("--ticket is empty: the kit has no ticket")
		}
		c.Ticket = o.ticket
	}
	if len(o.hosts) > 0 {
		c.Hosts = o.hosts
	}
	if o.on != nil {
		c.On = o.on
	}
	if o.api != "" {
		c.API = o.api
	}
	if o.join || given("join-formnet") {
		c.JoinFormnet = o.join
	}
	lines, err := readAllSSHKeys(o.sshKeys)
	for _, l := range lines {
		if !slices.Contains(c.SSHKeys, l) {
			c.SSHKeys = append(c.SSHKeys, l)
		}
	}
	return err
}

// askKit runs the wizard. The flags provide its initial answers.
func (a *app) askKit(ctx context.Context, o *kitOptions, haveKey bool) error {
	choices := []huh.Option[string]{
		huh.NewOption("create a new key", keyNew), huh.NewOption("restore a key from its recovery words", keyImport),
		huh.NewOption("none: I will set FORM_KEY_FILE", keyNone),
	}
	if haveKey {
		choices = []huh.Option[string]{huh.NewOption("keep the existing key", keyKeep)}
	}
	host := strings.Join(o.hosts, " ")
	swarm := huh.NewGroup(
		huh.NewInput().Title("Ticket of the swarm").
			Description("form1… from form member invite, or the domain of a public network. Leave empty for the local formd or an open network.").
			Value(&o.ticket).Validate(checkTicket),
		huh.NewInput().Title("Peer to use when no formd runs on this machine").
			Description("A multiaddr that ends in /p2p/12D3Koo…. Leave empty to use the ticket's peers.").
			Value(&host).Validate(func(s string) error {
			if s == "" {
				return nil
			}
			return checkHost(s)
		}),
	)
	key := huh.NewGroup(huh.NewSelect[string]().Title("Key that will own your instances").Options(choices...).Value(&o.key))
	words := huh.NewGroup(huh.NewText().Title("Its 12 or 24 words").Value(&o.entered)).
		WithHideFunc(func() bool { return o.key != keyImport || o.wordFile != "" })
	mesh := huh.NewGroup(huh.NewConfirm().Title("Join the mesh (formnet) permanently?").
		Description("Adds a network interface through which every program on this machine reaches your instances. It returns after a reboot, and needs root. form ssh, form proxy and form forward work without it.").
		Value(&o.join)).WithHideFunc(func() bool { return joinOptions{permanent: true}.checkMachine() != nil })
	if err := a.runWizard(ctx, huh.NewForm(swarm, key, words, mesh)); err != nil {
		return err
	}
	if host != "" {
		o.hosts = strings.Fields(host)
	}
	return nil
}

// kitAnswer is the output of form kit init. It never contains a secret.
type kitAnswer struct {
	Config    string `json:"config"`
	KeyFile   string `json:"key_file"`
	PeerID    string `json:"peer_id"`
	PublicKey string `json:"public_key"`
	SSHKey    string `json:"ssh_key"`
	Network   string `json:"network"`
}

// writeKit creates the key and writes all files. Errors in the user's input are found before the
// first write.
func (a *app) writeKit(o kitOptions, c kit.Config) error {
	path := c.KeyPath(a.kitDir())
	var key ed25519.PrivateKey
	var words string
	var err error
	switch o.key {
	case keyNew:
		words, key, err = generateKey(o.words)
	case keyImport:
		text := o.entered
		if o.wordFile != "" {
			text, err = a.readWords(o.wordFile)
		}
		if err == nil {
			key, err = a.keyFromWords(strings.Join(strings.Fields(text), " "), nil)
		}
	}
	switch {
	case err != nil:
	case key != nil:
		err = a.storeKey(path, key, o.keyProtection, &c)
	default:
		err = kit.Save(a.kitDir(), c)
	}
	if err != nil {
		return err
	}
	if words != "" {
		a.showRecoveryWords(words)
	}
	return a.answerKit(o, path)
}

func (a *app) answerKit(o kitOptions, path string) error {
	c, err := a.loadKit()
	if err != nil {
		return err
	}
	v := kitAnswer{Config: a.kitDir().File()}
	if c.Owner != "" {
		k, err := stmt.ParseKey(c.Owner)
		if err != nil {
			return fmt.Errorf("owner: %w", err)
		}
		v.KeyFile, v.PeerID, v.PublicKey = path, k.String(), fmt.Sprintf("%x", k[:])
		v.SSHKey = a.kitDir().SSHKey() + ".pub"
	}
	if t, err := a.findTicket(c); err == nil && t != nil {
		v.Network = t.Name
		if t.Public() {
			v.Network = networkText(api.Network{Public: true, Short: t.Network().Short()})
		}
		switch ends, err := inviteExpiry(t); {
		case err != nil && t.Public():
			a.p.Warn("%s", advice.Join(publicRefusalHints(t), "; "))
		case err != nil:
			a.p.Warn("the ticket no longer admits new owners: %v. If network %s does not know your key yet, get a new ticket from a node that has the root key: {form member invite --role owner}",
				err, t.Name)
		case !ends.IsZero():
			a.p.Note("network %s admits your key at your first command, such as {form ls}; run one before the ticket expires at %s",
				v.Network, ends.UTC().Format(time.RFC3339))
		}
	}
	if o.key == keyNone {
		a.p.Note("no key was created; set FORM_KEY_FILE, or run {form key new} or {form key import}")
	}
	a.p.Note("next: {form pack validate}, {form ship}")
	switch {
	case v.Network != "":
	case len(c.Hosts) > 0:
		a.p.Note("to check the connection: {form ls}. An open network needs nothing more; a private one must also admit your key, with a ticket or with {form member add}")
	default:
		a.p.Note("to make a server your first node, or to get back the network that this key has founded: {form node add USER@HOST}")
		a.p.Note("to ship to another network from a machine that is not a node, you also need a ticket: run {form member invite --role owner} on a node that has the root key, and pass the result to {form kit init --ticket}")
	}
	return a.p.PrintResult(v, func(w io.Writer) {
		cli.Pairs(w, [2]string{"kit", v.Config}, [2]string{"key file", v.KeyFile}, [2]string{"peer ID", v.PeerID},
			[2]string{"public key", v.PublicKey}, [2]string{"SSH key", v.SSHKey}, [2]string{"network", v.Network})
	})
}
