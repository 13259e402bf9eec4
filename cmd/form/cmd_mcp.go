package main

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/front/mcpserver"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newMCPCommand(a *app) *cobra.Command {
	dir := ""
	c := &cobra.Command{
		Use: "mcp", Short: "serve an AI agent by the Model Context Protocol",
		Long: `Speaks the Model Context Protocol on standard input and output. The agent's client starts this
command, with the configuration that form mcp init prints.

It runs only with an agent's kit, and lists the tools that the kit's key may use. The nodes enforce
that limit. Before a tool discards data, the client asks you. See docs/how-to/connect-an-ai-agent.md.`,
		Example: "  form mcp init\n  form mcp init --may read --may deploy:web\n  form mcp init --sandbox",
		Args:    noArgs(),
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.runMCP(cmd, dir) },
	}
	c.Flags().StringVar(&dir, "dir", ".", "the folder within which the agent may ship and validate")
	c.AddCommand(newMCPInitCommand(a))
	return c
}

func (a *app) runMCP(cmd *cobra.Command, dir string) error {
	agent, err := loadAIAgent(a.kitDir())
	switch {
	case err != nil:
		return err
	case agent == nil && a.flags.config != "" && a.hasNoKit():
		return usererr.Errorf(api.ExitNotAllowed, "%s has no kit", a.kitDir().Config).
			Hint("create the agent's kit from your own, and give its client the configuration that this prints: {form mcp init}")
	case agent == nil:
		return usererr.Errorf(api.ExitNotAllowed, "%s is not an agent's kit, and an agent must not get your own key", a.kitDir().Config).
			Hint("create the agent's kit, and give its client the configuration that this prints: {form mcp init}")
	case a.flags.api != "":
		return usererr.Errorf(api.ExitUsage, "--api: a node's socket would give the agent the rights of the node's operator").Hint("omit --api")
	}
	transport := mcpserver.NewTransport(a.stdin, a.stdout)
	a.stdin = strings.NewReader("") // no prompt may read the protocol
	cfg, err := a.mcpConfig(agent, dir)
	if err != nil {
		return err
	}
	if cfg.Swarm, err = a.newRedialer(false); err != nil {
		return err
	}
	defer cfg.Swarm.Close()
	return mcpserver.New(cfg).Run(cmd.Context(), transport)
}

func (a *app) mcpConfig(agent *aiAgentKit, dir string) (cfg mcpserver.Config, err error) {
	own := a.kitDir()
	if own.Config, err = filepath.Abs(own.Config); err != nil {
		return cfg, err
	}
	cfg = mcpserver.Config{
		Rights: client.RightsOf(agent.May), Backups: filepath.Join(own.Data, "backups"), WriteFile: writeAtomically,
		Version: cmp.Or(version, "devel"), Logger: a.logger(),
		AIAgent: mcpserver.AIAgent{Name: filepath.Base(own.Config), Sandbox: agent.Sandbox, Kit: own.Config},
	}
	usual := kit.DefaultDir("", os.Getenv)
	if agent.Sandbox {
		cfg.Rights = client.OwnersRights
	}
	if agent.MadeBy != usual.Config {
		cfg.AIAgent.PersonsKit = agent.MadeBy
	}
	for _, path := range []string{own.Config, agent.MadeBy, usual.Config, usual.Data, usual.Cache, os.Getenv("FORM_KEY_FILE"), os.Getenv("FORM_PASSWORD_FILE")} {
		if path == "" {
			continue
		}
		if path, err = filepath.Abs(path); err != nil {
			return cfg, err
		}
		cfg.Private = append(cfg.Private, path)
	}
	cfg.Folder, err = projectFolder(dir, os.Getenv("HOME"))
	return cfg, err
}

// projectFolder returns the absolute path of dir, or "" if dir contains the home folder. Some clients start
// their servers in / or at home, and the person has then chosen no folder.
func projectFolder(dir, home string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	if err != nil {
		return "", usererr.Errorf(api.ExitNotFound, "--dir: %w", err).Hint("name the project's folder")
	}
	if real, err := filepath.EvalSymlinks(home); err == nil {
		home = real
	}
	if rel, err := filepath.Rel(dir, home); dir == "/" || err == nil && filepath.IsLocal(rel) {
		return "", nil
	}
	return dir, nil
}
