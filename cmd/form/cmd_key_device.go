package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

type deviceRow struct {
	Key     stmt.Key `json:"key"`
	Name    string   `json:"name"`
	MeshKey string   `json:"mesh_key,omitempty"` // hex
	This    bool     `json:"this"`               // the device is this machine
}

func newKeyDeviceAddCommand(a *app) *cobra.Command {
	var name, mesh string
	c := &cobra.Command{
		Use: "add KEY", Short: "let a key act for you until you remove it",
		Long: `Adds KEY as one of your devices, or renames a device. KEY is a peer ID or a public key, as
form key show prints it on that device.

On the device, set FORM_KEY_FILE to its key file and FORM_OWNER to your peer ID. form then
sees what you see. It can change only the instances that you delegate to it with
form manage delegate. It cannot run commands in instances or read their volumes. With
--mesh, it reaches every port of your instances.`,
		Args: argsBetween(1, 1, "one KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			d := crdt.Device{Name: name}
			var err error
			if d.Key, err = parseDeviceKey(args[0]); err != nil {
				return err
			}
			if mesh != "" {
				if d.MeshKey, err = parseDeviceKey(mesh); err != nil {
					return err
				}
			}
			return a.changeDevice(cmd.Context(), d.Key, "listed", func(au *crdt.Author) ([][]byte, error) { return au.SetDevice(d) })
		},
	}
	c.Flags().StringVar(&name, "name", "", "name of the device (a DNS label)")
	c.Flags().StringVar(&mesh, "mesh", "", "the device's WireGuard public key")
	return c
}

func newKeyDeviceRmCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "rm KEY", Aliases: []string{"remove"}, Short: "revoke a device permanently",
		Long: `Removes a device. Every node closes the device's connections and stops treating it as a
delegate of your instances. Its earlier changes stay. The key cannot be added again, so a
lost device that turns up needs a new key. KEY may also be a delegate that is not a device.`,
		Args: argsBetween(1, 1, "one KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			key, err := parseDeviceKey(args[0])
			if err != nil {
				return err
			}
			return a.removeDevice(cmd.Context(), key)
		},
	}
}

func newKeyDeviceLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "list your devices", Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withAuthor(cmd.Context(), func(_ *client.Client, au *crdt.Author) error {
				list := []deviceRow{}
				self, err := a.deviceKeys()
				if err != nil {
					return err
				}
				for _, d := range au.Devices() {
					if d.Node {
						continue
					}
					v := deviceRow{Key: d.Key, Name: d.Name, This: slices.Contains(self, d.Key)}
					if !d.MeshKey.IsZero() {
						v.MeshKey = fmt.Sprintf("%x", d.MeshKey[:])
					}
					list = append(list, v)
				}
				return a.p.PrintResult(list, func(w io.Writer) {
					var rows [][]string
					for _, d := range list {
						this := ""
						if d.This {
							this = "this machine"
						}
						rows = append(rows, []string{d.Key.String(), d.Name, d.MeshKey, this})
					}
					cli.Table(w, []string{"DEVICE", "NAME", "MESH KEY", ""}, rows)
				})
			})
		},
	}
}

func parseDeviceKey(text string) (stmt.Key, error) {
	k, err := stmt.ParseKey(text)
	if err != nil {
		return k, usererr.Errorf(api.ExitUsage, "%w", err).Hint("to get the key, run this on the device: form key show")
	}
	return k, nil
}

// changeDevice signs and submits a change to the owner's devices.
func (a *app) changeDevice(ctx context.Context, key stmt.Key, done string, sign func(*crdt.Author) ([][]byte, error)) error {
	return a.withAuthor(ctx, func(c *client.Client, au *crdt.Author) error {
		raws, err := sign(au)
		switch {
		case errors.Is(err, crdt.ErrNotFound):
			return usererr.Errorf(api.ExitNotFound, "%w", err).Hint("to list your devices: form key device ls")
		case errors.Is(err, crdt.ErrInvalid):
			return usererr.Errorf(api.ExitUsage, "%w", err)
		case err != nil:
			return client.ExplainSignError("change a device", "", err)
		}
		if _, err := c.API().Submit(ctx, raws); err != nil {
			return err
		}
		v := struct {
			Key  stmt.Key `json:"key"`
			Done string   `json:"done"`
		}{key, done}
		return a.p.PrintResult(v, func(w io.Writer) { fmt.Fprintf(w, "%s: %s\n", key, done) })
	})
}

// submitBatch is the number of statements per request. Even the largest statements then fit the
// size limit of a request.
const submitBatch = 64

// removeDevice revokes a device and removes it from the delegates of all instances.
func (a *app) removeDevice(ctx context.Context, key stmt.Key) error {
	return a.withAuthor(ctx, func(c *client.Client, au *crdt.Author) error {
		raws, gone := au.RemoveDevice(key)
		if gone != nil && !errors.Is(gone, crdt.ErrNotFound) {
			return client.ExplainSignError("remove a device", "", gone)
		}
		ids, more, err := au.Undelegate(key)
		switch {
		case err != nil:
			return client.ExplainSignError("remove the device from the delegates", "", err)
		case gone != nil && len(ids) == 0:
			return usererr.Errorf(api.ExitNotFound, "%w", gone).Hint("to list your devices: form key device ls")
		}
		for batch := range slices.Chunk(append(raws, more...), submitBatch) {
			if _, err := c.API().Submit(ctx, batch); err != nil {
				return err
			}
		}
		v := struct {
			Key       stmt.Key `json:"key"`
			Done      string   `json:"done"`
			Instances []string `json:"instances"` // those that had it as a delegate
		}{key, "removed", append([]string{}, ids...)}
		if len(ids) > 0 {
			var names []string
			for _, s := range au.Instances() {
				if slices.Contains(ids, s.ID) {
					names = append(names, s.Name)
				}
			}
			a.p.Note("the key is no longer a delegate of %s", strings.Join(names, ", "))
		}
		return a.p.PrintResult(v, func(w io.Writer) { fmt.Fprintf(w, "%s: removed\n", key) })
	})
}
