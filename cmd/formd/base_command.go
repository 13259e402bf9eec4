package main

import (
	"context"
	"fmt"
	"io"
	"path/filepath"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/tree"
	"github.com/formthefog/formation/store/formfile"
)

func newBaseCommand(stdout io.Writer) *cobra.Command {
	var file, name string
	keep := &cobra.Command{
		Use: "keep FILE.car|CID", Short: "Make the running node store a base for good",
		Long: `Make the running node store a base for good, and print its CID. The node imports a file, and publishes
it under the name in --as. It fetches a CID from other nodes. Unlike form base import --publish, this
command needs no kit.`,
		Args: func(c *cobra.Command, args []string) error { return usageProblem(cobra.ExactArgs(1)(c, args)) },
		RunE: func(cmd *cobra.Command, args []string) error {
			c, _, err := config.Resolve(cmd.Flags(), file, config.HostEnv())
			if err != nil {
				return usageProblem(err)
			}
			id, err := keepBase(cmd.Context(), c.Socket(), args[0], name)
			if err == nil {
				_, err = fmt.Fprintln(stdout, id)
			}
			return err
		},
	}
	keep.Flags().String("api", config.Default(config.HostEnv()).API, "the API's unix socket, unix:///PATH")
	keep.Flags().StringVar(&name, "as", formfile.DefaultFrom, "name for the base in a file")
	keep.Flags().StringVar(&file, "config", "", "configuration file")
	cmd := &cobra.Command{Use: "base", Short: "Give the running node a base"}
	cmd.AddCommand(keep)
	return tree.Group(cmd)
}

func keepBase(ctx context.Context, socket, source, name string) (id string, err error) {
	node := api.NewClient(api.UnixDialer(socket))
	defer node.Close()
	if _, err := cid.Decode(source); err == nil {
		return source, node.FetchPack(ctx, source, api.FetchRequest{Pin: true}, func(api.FetchProgress) {})
	}
	path, err := filepath.Abs(source)
	if err != nil {
		return "", err
	}
	b, err := node.ImportBase(ctx, api.BaseRequest{Name: name, Path: path})
	return b.CID, err
}
