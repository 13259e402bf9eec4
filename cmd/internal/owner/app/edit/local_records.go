package edit

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/whole"
)

// A full budget drops records. So the machine of an owner with a budget keeps each record that it signs, as a file.
// It gives the swarm such records with the instance's next release.

// recordSource says where the records of one instance, or those of all deletions, are stored.
type recordSource struct {
	isLocal bool
	dir     string   // "" if the client has no store
	unsent  [][]byte // only in dir so far
}

func localRecordsDir(c *client.Client, name string) string {
	return filepath.Join(c.PackStore().Dir+"-records", name)
}

// findRecordSource returns the source for an instance's ID, or with "" for the deletions.
func findRecordSource(ctx context.Context, c *client.Client, au *crdt.Author, id string) (s recordSource, err error) {
	if c.PackStore() == nil {
		return s, nil
	}
	network, err := c.Network(ctx)
	s.dir, s.isLocal = localRecordsDir(c, cmp.Or(id, network.Short()+"-"+au.Owner().String())), au.Frugal
	return s, err
}

// loadRecords gives an author the records of a source. It removes the files that are no longer needed.
func loadRecords(ctx context.Context, c *client.Client, au *crdt.Author, id string) (recordSource, error) {
	s, err := findRecordSource(ctx, c, au, id)
	var stored [][]byte
	if err == nil {
		stored, err = c.API().RecordStatements(ctx, au.Owner(), id)
	}
	if err != nil {
		return s, err
	}
	local, err := s.readFiles()
	au.LoadRecords(slices.Concat(stored, local))
	if err != nil || len(local) == 0 || id == "" {
		return s, err
	}
	isAmong := func(list [][]byte, raw []byte) bool {
		return slices.ContainsFunc(list, func(o []byte) bool { return bytes.Equal(o, raw) })
	}
	var counting, needless [][]byte
	for _, r := range au.Records(id) {
		counting = append(counting, r.Statements...)
		if r.Signer == au.Owner() && !isAmong(stored, r.Statements[0]) { // a node refuses a removed delegate's
			s.unsent = append(s.unsent, r.Statements...)
		}
	}
	for _, raw := range local {
		if !isAmong(counting, raw) && len(au.Records(id)) >= crdt.MaxRecords {
			needless = append(needless, raw)
		}
	}
	return s, s.dropFromThisMachine(needless)
}

func (s recordSource) fileOf(raw []byte) string {
	return filepath.Join(s.dir, fmt.Sprintf("%x", sha256.Sum256(raw)))
}

func (s recordSource) readFiles() (raws [][]byte, err error) {
	files, err := os.ReadDir(s.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, f := range files {
		raw, err := os.ReadFile(filepath.Join(s.dir, f.Name()))
		if err == nil {
			raws = append(raws, raw)
		} else if !errors.Is(err, fs.ErrNotExist) { // another command may have removed it
			return nil, err
		}
	}
	return raws, nil
}

// keepOnThisMachine writes records to files if the source needs that. drop removes those files.
func (s recordSource) keepOnThisMachine(raws [][]byte) (drop func() error, err error) {
	if !s.isLocal {
		raws = nil
	}
	for _, raw := range raws {
		if err := cmp.Or(os.MkdirAll(s.dir, 0o700), whole.Write(s.fileOf(raw), raw, 0o600)); err != nil {
			return nil, fmt.Errorf("keep the record of the change on this machine: %w", err)
		}
	}
	return func() error { return s.dropFromThisMachine(raws) }, nil
}

func (s recordSource) dropFromThisMachine(raws [][]byte) (err error) {
	for _, raw := range raws {
		if s.dir != "" {
			err = errors.Join(err, os.RemoveAll(s.fileOf(raw)))
		}
	}
	return err
}

// ForgetLocalRecords removes what this machine has kept about the releases of a deleted instance.
func ForgetLocalRecords(c *client.Client, id string) error {
	if c.PackStore() == nil {
		return nil
	}
	return errors.Join(os.RemoveAll(localRecordsDir(c, id)), os.RemoveAll(replacedSecretsFile(c, id)))
}
