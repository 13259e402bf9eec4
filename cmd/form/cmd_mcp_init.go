package main

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// sandboxQuota fits two instances with the defaults of form ship.
var sandboxQuota = api.Quota{Instances: 3, Replicas: 4, CPUs: 4, Memory: 2 << 30, Disk: 30 << 30}

type mcpInitOptions struct {
	name    string
	dir     string
	may     []string
	sandbox bool
	quota   quotaFlags
	fence   fence.Change
	given   func(string) bool
}

func newMCPInitCommand(a *app) *cobra.Command {
	var o mcpInitOptions
	c := &cobra.Command{
		Use: "init", Short: "give an agent a key, and print its client's configuration",
		Long: `Creates a key for an agent, in a kit of its own, and prints the configuration for the agent's
client. The key may only read, unless --may gives it other scopes; see form key device add.

With --sandbox, the agent becomes an owner of its own, with a quota. It can create and delete its
own instances, and has no rights on yours. This needs the network's root key, and a node that
accepts members. --egress and --isolated fence in all of its guests, and it cannot widen that fence.

If you repeat the command, the agent keeps its key, and only the scopes or limits that you pass
change. The command prints how to take the access away.

An agent that has a shell on this machine can also read your own kit. See docs/how-to/connect-an-ai-agent.md.`,
		Example: `  form mcp init
  form mcp init --may read --may deploy:web
  form mcp init --sandbox --max-memory 4G --egress pypi.org,files.pythonhosted.org`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.given = cmd.Flags().Changed
			return a.runMCPInit(cmd.Context(), o)
		},
	}
	f := c.Flags()
	f.StringVar(&o.name, "name", "", "name of the agent, if you have several (default: agent, or sandbox)")
	f.StringVar(&o.dir, "dir", "", "the folder within which the agent may ship (default: as before, or where its client starts form mcp)")
	f.StringArrayVar(&o.may, "may", nil, "what the key may do: read, deploy:APP, shell:APP or all (repeatable; default: as before, or read)")
	f.BoolVar(&o.sandbox, "sandbox", false, "make the agent an owner of its own, with a quota")
	o.quota.addFlags(c)
	addOwnersFenceFlags(c, &o.fence)
	for flag, value := range map[string]string{
		"max-instances": fmt.Sprint(sandboxQuota.Instances), "max-replicas": fmt.Sprint(sandboxQuota.Replicas), "max-cpus": fmt.Sprint(sandboxQuota.CPUs),
		"max-memory": phrase.ExactSize(sandboxQuota.Memory), "max-disk": phrase.ExactSize(sandboxQuota.Disk),
	} {
		f.Lookup(flag).DefValue = value
	}
	return c
}

// check validates the flags, and returns the scopes of --may.
func (o *mcpInitOptions) check() (may crdt.Scopes, err error) {
	if o.name == "" && o.sandbox {
		o.name = "sandbox"
	}
	switch o.name = cmp.Or(o.name, "agent"); {
	case !stmt.IsLabel(o.name):
		return "", usererr.Errorf(api.ExitUsage, "--name: %q is not a DNS label", o.name).Hint("for example: --name reviewer")
	case o.sandbox && o.given("may"):
		return "", usererr.Errorf(api.ExitUsage, "--may and --sandbox cannot be combined, because a sandbox has no rights on your instances").
			Hint("run the command once with each; a client can use both servers")
	case !o.sandbox && !o.quota.change(o.given).IsZero():
		return "", usererr.Errorf(api.ExitUsage, "only a sandbox has a quota").Hint("add --sandbox")
	case !o.sandbox && o.fence != fence.Change{}:
		return "", usererr.Errorf(api.ExitUsage, "only a sandbox has a fence of its own").
			Hint("add --sandbox, or fence in one of your instances; see {form update --help}")
	case o.given("may"):
		if may, err = crdt.NewScopes(o.may...); err != nil {
			return "", usererr.Errorf(api.ExitUsage, "--may: %s", strings.TrimPrefix(err.Error(), stmt.ErrInvalid.Error()+": ")).
				Hint("for example: --may read --may deploy:web")
		}
	}
	if o.dir == "" {
		return may, nil
	}
	if o.dir, err = projectFolder(o.dir, os.Getenv("HOME")); err == nil && o.dir == "" {
		err = usererr.Errorf(api.ExitUsage, "--dir: that folder contains your home folder").Hint("name the folder of one project")
	}
	return may, err
}

func (a *app) runMCPInit(ctx context.Context, o mcpInitOptions) error {
	may, err := o.check()
	if err != nil {
		return err
	}
	if inAIAgent, err := loadAIAgent(a.kitDir()); err != nil || inAIAgent != nil || a.getenv("FORM_OWNER") != "" {
		return cmp.Or[error](err, usererr.Errorf(api.ExitNotAllowed, "only an owner's own key gives an agent access").Hint("use your own kit, and unset FORM_OWNER"))
	}
	if _, err := a.openKey(); err != nil {
		return err
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	dir, agent, config, err := a.prepareAIAgentKit(ctx, c, o)
	if err != nil {
		return err
	}
	var granted string
	if o.sandbox {
		if config.On, err = hosting.ForOtherOwner(ctx, c, agent.Key); err == nil {
			granted, err = admitSandbox(ctx, c, agent.Key, o)
		}
	} else {
		agent.May, err = addAIAgentDevice(ctx, c, crdt.Device{Key: agent.Key, Name: o.name, May: may}, dir)
		granted = "it may: " + strings.Join(agent.May.Words(), ", ")
	}
	if err != nil {
		return err
	}
	if err := errors.Join(kit.Save(dir, config), agent.save(dir)); err != nil {
		return err
	}
	if o.sandbox || client.RightsOf(agent.May).Deploy {
		if err := a.copyBases(ctx, agent); err != nil {
			return err
		}
	}
	a.p.Note("the agent's key %s is in %s; %s", agent.Key, dir.Config, granted)
	if o.sandbox {
		a.p.Note("to see its instances: form --config %s ls\nto take its access away, and stop them: {form member rm %s}", dir.Config, agent.Key)
	} else {
		a.p.Note("to take its access away: {form key device rm %s}", agent.Key)
	}
	a.p.Note("an agent that has a shell on this machine can also read your own kit; see docs/how-to/connect-an-ai-agent.md")
	o.dir = agent.Dir
	return a.printMCPConfig(dir, o)
}

// prepareAIAgentKit creates the AI agent's key unless it exists, and returns the other files of its kit.
func (a *app) prepareAIAgentKit(ctx context.Context, c *client.Client, o mcpInitOptions) (dir kit.Dir, agent *aiAgentKit, config kit.Config, err error) {
	agent = &aiAgentKit{Sandbox: o.sandbox, Dir: o.dir}
	if agent.MadeBy, err = filepath.Abs(a.kitDir().Config); err != nil {
		return dir, nil, config, err
	}
	dir = kit.Dir{Config: filepath.Join(agent.MadeBy, "agents", o.name)}
	if agent.Person, err = c.Owner(); err != nil {
		return dir, nil, config, err
	}
	// This ticket has no invite, so the AI agent cannot join again as a node or with another key.
	ticket, err := admin.AddressTicket(ctx, c)
	if err != nil {
		return dir, nil, config, err
	}
	if agent.Peers = ticket.Bootstrap; len(agent.Peers) == 0 {
		return dir, nil, config, usererr.Errorf(api.ExitUnreachable, "no node has an address at which the agent could connect").
			Hint("to look for the cause: {form doctor}")
	}
	if config, err = loadEarlierAIAgentKit(dir, agent, ticket); err != nil {
		return dir, nil, config, err
	}
	own, err := a.loadKit()
	if err != nil {
		return dir, nil, config, err
	}
	agent.Key, err = ensureAIAgentKey(dir)
	config.Owner, config.Ticket, config.BasePublishers = agent.Key.String(), ticket.String(), own.BasePublishers
	return dir, agent, config, err
}

// loadEarlierAIAgentKit returns the configuration in dir, if any. It refuses a kit that has another purpose, and
// gives agent the earlier folder unless it has one.
func loadEarlierAIAgentKit(dir kit.Dir, agent *aiAgentKit, ticket stmt.Ticket) (kit.Config, error) {
	earlier, err := loadAIAgent(dir)
	if err != nil {
		return kit.Config{}, err
	}
	config, err := kit.Load(dir)
	if err != nil && !errors.Is(err, kit.ErrNoKit) {
		return config, err
	}
	why := ""
	switch t, err := stmt.ParseTicket(config.Ticket); {
	case err == nil && t.Network() != ticket.Network():
		why = "belongs to another network"
	case earlier == nil:
	case earlier.Person != agent.Person:
		why = "belongs to another owner"
	case earlier.Sandbox && !agent.Sandbox:
		why = "is a sandbox"
	case !earlier.Sandbox && agent.Sandbox:
		why = "is not a sandbox"
	}
	if why != "" {
		return config, usererr.Errorf(api.ExitUsage, "the agent in %s %s", dir.Config, why).Hint("choose another name: --name %s-2", filepath.Base(dir.Config))
	}
	if earlier != nil {
		agent.Dir = cmp.Or(agent.Dir, earlier.Dir)
	}
	return config, nil
}

// ensureAIAgentKey never replaces a key. The key has no password, because nobody could type one.
func ensureAIAgentKey(dir kit.Dir) (stmt.Key, error) {
	key, err := keystore.Load(dir.Key(), func() ([]byte, error) {
		return nil, usererr.Errorf(api.ExitUsage, "%s has a password, which form mcp cannot ask for", dir.Key()).Hint("choose another name with --name")
	})
	if errors.Is(err, fs.ErrNotExist) {
		if _, key, err = ed25519.GenerateKey(nil); err == nil {
			err = os.MkdirAll(dir.Config, 0o700)
		}
		if err == nil {
			err = keystore.Save(dir.Key(), key, nil)
		}
	}
	if err != nil {
		return stmt.Key{}, err
	}
	return stmt.KeyOf(key), kit.WriteSSHKey(dir.SSHKey(), key)
}

// addAIAgentDevice lists the AI agent's key among the owner's devices, and returns its scopes.
func addAIAgentDevice(ctx context.Context, c *client.Client, d crdt.Device, dir kit.Dir) (crdt.Scopes, error) {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return "", err
	}
	devices := au.Devices()
	if at := slices.IndexFunc(devices, func(o crdt.Device) bool { return o.Key == d.Key }); at >= 0 {
		d.May = cmp.Or(d.May, devices[at].May)
	} else if earlier, err := loadAIAgent(dir); err != nil {
		return "", err
	} else if earlier != nil && earlier.Key == d.Key {
		return "", usererr.Errorf(api.ExitNotAllowed, "the key in %s was revoked, which is for ever", dir.Config).
			Hint("give the agent a new key: {form mcp init --name %s-2}", d.Name)
	}
	d.May = cmp.Or(d.May, crdt.ScopeRead)
	return d.May, admin.SetDevice(ctx, c, d)
}

// admitSandbox admits the AI agent's key as an owner, or changes its limits. It describes the limits.
func admitSandbox(ctx context.Context, c *client.Client, key stmt.Key, o mcpInitOptions) (string, error) {
	self, err := c.API().Node(ctx)
	if err != nil {
		return "", err
	}
	if self.Network.Open {
		return "", usererr.Errorf(api.ExitNotAllowed, "an open network has no quotas, so it cannot limit a sandbox").
			Hint("give the agent a limited key instead: {form mcp init}")
	}
	m, err := admin.FindMember(ctx, c, key.String())
	if err != nil && client.ExitCode(err) != api.ExitNotFound {
		return "", err
	}
	quota, isOwner := sandboxQuota, slices.Contains(m.Roles, string(stmt.RoleOwner))
	if isOwner {
		quota = m.Quota
		admin.RememberQuota(ctx, c, key, quota) // another kit may have set it
	} else if m.Removed {
		return "", explainRemovedSandbox(ctx, c, key, o, m.Fence)
	}
	quota = o.quota.change(o.given).ApplyTo(quota)
	if !isOwner || quota != m.Quota || o.fence != (fence.Change{}) { // a repeat waits for the hosts again
		if over := edit.ExceededLimits(m.Usage, quota); len(over) > 0 && quota != m.Quota {
			return "", usererr.Errorf(api.ExitFailed, "the sandbox has %s", strings.Join(over, ", ")).
				Hint("to lower its limits and stop the replicas over them: {form member quota %s %s}", key, admin.QuotaArgs(quota))
		}
		_, err = admin.AdmitFenced(ctx, c, key, api.AdmitRequest{Role: string(stmt.RoleOwner), Quota: quota}, o.fence)
		if client.ExitCode(err) == api.ExitNotAllowed {
			return "", usererr.Errorf(api.ExitNotAllowed, "only the network's root key admits a sandbox: %w", err).
				Hint("run this with the founder's kit, or on the node with the root key: {form member add %s %s}", key, o.limitArgs(quota, m.Fence)).
				Hint("then repeat: {form mcp init --sandbox --name %s}", o.name)
		} else if err != nil {
			return "", err
		}
	}
	return "its limits are: " + cmp.Or(strings.Join(o.limitArgs(quota, m.Fence), " "), "none"), nil
}

// limitArgs returns the flags for a quota, and for the fence that follows an earlier one.
func (o mcpInitOptions) limitArgs(q api.Quota, earlier fence.Fence) []string {
	if f := o.fence.Apply(earlier, 0); !f.IsZero() || !earlier.IsZero() {
		return append(admin.QuotaArgs(q), "--egress", f.Egress.String(), fmt.Sprint("--isolated=", f.Isolated))
	}
	return admin.QuotaArgs(q)
}

func explainRemovedSandbox(ctx context.Context, c *client.Client, key stmt.Key, o mcpInitOptions, earlier fence.Fence) error {
	e := usererr.Errorf(api.ExitNotAllowed, "the sandbox %s was removed from the network; nothing was changed", o.name)
	quota, isKnown := admin.RecallQuota(ctx, c, key)
	if !isKnown {
		quota = sandboxQuota
		e.Hint("this kit does not know the limits that the sandbox had, so these commands start from the defaults")
	}
	limits := o.limitArgs(o.quota.change(o.given).ApplyTo(quota), earlier)
	return e.Hint("to readmit it, which starts its instances again, check these limits and run: {form member add %s %s}", key, limits).
		Hint("or make a new one: {form mcp init --sandbox --name %s-2 %s}", o.name, limits)
}

func (a *app) printMCPConfig(dir kit.Dir, o mcpInitOptions) error {
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find the path of form: %w", err)
	}
	type server struct {
		Command string   `json:"command"`
		Args    []string `json:"args"`
	}
	s := server{program, []string{"mcp", "--config", dir.Config}}
	if o.dir != "" {
		s.Args = append(s.Args, "--dir", o.dir)
	}
	v := map[string]map[string]server{"mcpServers": {strings.TrimSuffix("formation-"+o.name, "-agent"): s}}
	text, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return a.p.PrintLine(v, string(text))
}
