package backups

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// nodeFolder is a place.Place in a folder of a node. It reads and deletes; only the node writes.
type nodeFolder struct {
	c      *client.Client
	node   stmt.Key
	folder string
}

func (f nodeFolder) request(ctx context.Context, verb, name string, limit int64) ([]byte, error) {
	conn, err := f.c.BackupFolder(ctx, f.node, api.BackupFolderRequest{Folder: f.folder, Verb: verb, Name: name})
	if err != nil {
		return nil, err
	}
	defer conn.Close() // the reply confirms the request
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var reply api.BackupFolderReply
	var data []byte
	switch err = api.ReadHeader(conn, &reply); {
	case err != nil:
	case reply.Missing:
		return nil, fs.ErrNotExist
	case reply.TooLarge || reply.Size < 0 || reply.Size > limit:
		return nil, place.ErrTooLarge
	case reply.Error != "":
		return nil, fmt.Errorf("node %s: %.300q", f.c.NodeName(ctx, f.node), reply.Error)
	default:
		data = make([]byte, reply.Size)
		_, err = io.ReadFull(conn, data)
	}
	if err != nil && ctx.Err() == nil {
		return nil, fmt.Errorf("the connection to node %s ended: %v", f.c.NodeName(ctx, f.node), err)
	}
	return data, ctx.Err()
}

func (nodeFolder) Put(context.Context, string, []byte) error { return errors.ErrUnsupported }

func (f nodeFolder) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	return f.request(ctx, api.BackupFolderGet, name, limit)
}

func (f nodeFolder) List(ctx context.Context, folder string) (list []place.Entry, err error) {
	data, err := f.request(ctx, api.BackupFolderList, folder, series.MaxIndex)
	if err == nil {
		err = json.Unmarshal(data, &list)
	}
	return list, err
}

func (f nodeFolder) Delete(ctx context.Context, name string) error {
	_, err := f.request(ctx, api.BackupFolderDelete, name, 0)
	return err
}

// CheckNodePlace refuses a place for scheduled backups that looks like a folder of the caller's machine.
func CheckNodePlace(to string) error {
	if strings.HasPrefix(to, ".") || strings.HasPrefix(to, "~") {
		return usererr.Errorf(api.ExitUsage, "--to names a folder of the node, not of this machine").
			Hint("give its absolute path, or a plain name for a folder in the node's backup-dir")
	}
	return nil
}
