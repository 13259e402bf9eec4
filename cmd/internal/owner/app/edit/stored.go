package edit

import (
	"fmt"
	"path/filepath"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/jsonfile"
)

// A stored release may have no record. The secrets that it replaced are then in a file beside the store of the machine
// that shipped it, still encrypted. Nothing writes such a file.

func replacedSecretsFile(c *client.Client, id string) string {
	return filepath.Join(c.PackStore().Dir+"-replaced-secrets", id)
}

// readReplacedSecrets returns the values in an instance's file, if there is one. They have no names.
func readReplacedSecrets(c *client.Client, id string) (values []crdt.Secret, err error) {
	if c.PackStore() == nil {
		return nil, nil
	}
	var kept []struct{ Sum, Box []byte }
	if err := jsonfile.ReadIfExists(replacedSecretsFile(c, id), &kept); err != nil {
		return nil, fmt.Errorf("read the secrets of the previous release: %w; to go on without them, delete %s", err, replacedSecretsFile(c, id))
	}
	for _, k := range kept {
		s := crdt.Secret{Box: k.Box}
		copy(s.Sum[:], k.Sum)
		values = append(values, s)
	}
	return values, nil
}
