package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

type deviceRow struct {
	Key     stmt.Key `json:"key"`
	Name    string   `json:"name"`
	MeshKey string   `json:"mesh_key,omitempty"` // hex
	May     []string `json:"may"`                // empty for a key without scopes
	This    bool     `json:"this"`               // the device is this machine
}

func newKeyDeviceAddCommand(a *app) *cobra.Command {
	var name, mesh string
	var may []string
	c := &cobra.Command{
		Use: "add KEY", Short: "let a key act for you until you remove it",
		Long: `Adds KEY as one of your devices, or changes a device. KEY is a peer ID or a public key, as
form key show prints it on that device.

On the device, set FORM_KEY_FILE to its key file, and FORM_OWNER and FORM_TICKET as this command
prints them. That ticket admits nobody. --may says what the key may do, and replaces its earlier
scopes:

  read        see the logs and events of all your instances
  deploy:APP  read and change APP; by choosing its code, the key can reach its secrets
  shell:APP   read APP, run commands in it as root, and reach its ports
  all         both for all instances, and read and change their volumes and checkpoints

Only your own key creates or deletes instances, sets secrets and names hosts.

A new key without --may reads like one with read. It can change the instances that you delegate
to it with form key delegate. With --mesh, it reaches every port of your instances.`,
		Example: `  form key device add 12D3Koo... --name ci --may deploy:web
  form key device add 12D3Koo... --name oncall --may read --may shell:db`,
		Args: argsBetween(1, 1, "one KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			d := crdt.Device{Name: name}
			var err error
			if d.Key, err = parseDeviceKey(args[0]); err != nil {
				return err
			}
			if cmd.Flags().Changed("may") {
				if d.May, err = crdt.NewScopes(may...); err != nil {
					return usererr.Errorf(api.ExitUsage, "--may: %s", strings.TrimPrefix(err.Error(), stmt.ErrInvalid.Error()+": ")).
						Hint("for example: --may read --may deploy:web")
				}
			}
			if mesh != "" {
				if d.MeshKey, err = parseDeviceKey(mesh); err != nil {
					return err
				}
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				if err := admin.SetDevice(cmd.Context(), c, d); err != nil {
					return err
				}
				ticket, err := admin.NoteDeviceTicket(cmd.Context(), c)
				if err != nil {
					return err
				}
				v := struct {
					Key    stmt.Key `json:"key"`
					Done   string   `json:"done"`
					Ticket string   `json:"ticket"`
				}{d.Key, "listed", ticket}
				return a.p.PrintLine(v, d.Key.String()+": listed")
			})
		},
	}
	c.Flags().StringVar(&name, "name", "", "name of the device (a DNS label)")
	c.Flags().StringArrayVar(&may, "may", nil, "what the key may do: read, deploy:APP, shell:APP or all (repeatable)")
	c.Flags().StringVar(&mesh, "mesh", "", "the device's WireGuard public key")
	return c
}

func newKeyDeviceRmCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "rm KEY", Short: "revoke a device permanently",
		Long: `Removes a device. Every node closes the device's connections and stops treating it as a
delegate of your instances. Its earlier changes stay. The key cannot be added again, so a
lost device that turns up needs a new key. KEY may also be a delegate that is not a device.`,
		Args: argsBetween(1, 1, "one KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			key, err := parseDeviceKey(args[0])
			if err != nil {
				return err
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				if err := admin.PlanDeviceRemoval(cmd.Context(), c, key); err != nil {
					return err
				}
				ids, err := admin.RemoveDevice(cmd.Context(), c, key)
				if err != nil {
					return err
				}
				v := struct {
					Key       stmt.Key `json:"key"`
					Done      string   `json:"done"`
					Instances []string `json:"instances"` // those that had it as a delegate
				}{key, "removed", lists.OrEmpty(ids)}
				return a.p.PrintLine(v, key.String()+": removed")
			})
		},
	}
}

func newKeyDeviceLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "list your devices", Args: noArgs(),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			devices, err := admin.Devices(ctx, c)
			if err != nil {
				return err
			}
			list := []deviceRow{}
			self, err := a.deviceKeys()
			if err != nil {
				return err
			}
			for _, d := range devices {
				v := deviceRow{Key: d.Key, Name: d.Name, May: d.May.Words(), This: slices.Contains(self, d.Key)}
				if !d.MeshKey.IsZero() {
					v.MeshKey = fmt.Sprintf("%x", d.MeshKey[:])
				}
				list = append(list, v)
			}
			return answerTable(a, list, []string{"DEVICE", "NAME", "MESH KEY", "MAY", ""}, func(d deviceRow) []string {
				return []string{d.Key.String(), d.Name, d.MeshKey, cmp.Or(strings.Join(d.May, ","), crdt.ScopeRead), textIf(d.This, "this machine")}
			})
		}),
	}
}

func parseDeviceKey(text string) (stmt.Key, error) {
	k, err := stmt.ParseKey(text)
	if err != nil {
		return k, usererr.Errorf(api.ExitUsage, "%w", err).Hint("to get the key, run this on the device: {form key show}")
	}
	return k, nil
}
