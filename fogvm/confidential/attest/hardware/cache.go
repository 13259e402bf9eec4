package hardware

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/google/go-sev-guest/abi"
	"github.com/google/go-sev-guest/kds"

	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/internal/whole"
)

// Cache keeps chips' certificates and revocation lists in a folder. It verifies each entry when it
// stores it and when it reads it, so entries may come from any node.
type Cache struct {
	Dir string
	Get Getter
	// Chain is for tests: a signing key and a root, in DER, that replace AMD's.
	Chain [][]byte
}

// Certificates returns the certificates for a report's Evidence, from the folder or else from AMD.
func (c Cache) Certificates(ctx context.Context, report []byte) ([][]byte, error) {
	signer, err := attest.SignerOf(report)
	if err != nil {
		return nil, err
	}
	if signer.Family == "" {
		return nil, errors.New("the report names no known processor; only Genoa and Milan with current firmware are supported")
	}
	path := c.chipFile(signer)
	if der, err := os.ReadFile(path); err == nil && c.checkChip(der, path) == nil {
		return c.chain(der), nil
	}
	der, err := c.Get(ctx, chipURL(signer))
	if err == nil {
		err = c.checkChip(der, path)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot get the chip's certificate from AMD: %w", err)
	}
	return c.chain(der), c.store(path, der)
}

// RevocationList returns a family's list that is current at now, from the folder or else from AMD.
func (c Cache) RevocationList(ctx context.Context, family string, now time.Time) ([]byte, error) {
	if c.root(family) == nil {
		return nil, fmt.Errorf("the processor family %q is unknown", family)
	}
	current := func(l *x509.RevocationList) bool { return l != nil && !now.After(l.NextUpdate) }
	if list := c.storedList(family); current(list) {
		return list.Raw, nil
	}
	der, err := c.Get(ctx, kds.CrlLinkByKey(family, abi.VcekReportSigner))
	if err == nil {
		err = c.Import(der)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot get the revocation list from AMD: %w", err)
	}
	if list := c.storedList(family); current(list) {
		return list.Raw, nil
	}
	return nil, errors.New("AMD's revocation list is out of date; check this machine's clock")
}

// Export returns the entries, in DER, for Import on another node.
func (c Cache) Export() (entries [][]byte, err error) {
	files, err := os.ReadDir(c.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, file := range files {
		if filepath.Ext(file.Name()) == ".der" {
			der, err := os.ReadFile(filepath.Join(c.Dir, file.Name()))
			if err != nil {
				return nil, err
			}
			entries = append(entries, der)
		}
	}
	return entries, nil
}

// Import verifies and stores a certificate or a revocation list. A list never replaces a newer one.
// The caller limits how many entries a node may send.
func (c Cache) Import(der []byte) error {
	if len(der) > maxAnswer {
		return errors.New("the entry is too large")
	}
	for _, family := range []string{"Genoa", "Milan"} {
		if list := c.verifiedList(family, der); list != nil {
			if stored := c.storedList(family); stored != nil && !list.ThisUpdate.After(stored.ThisUpdate) {
				return nil
			}
			return c.store(c.listFile(family), list.Raw)
		}
	}
	chip, err := c.verifyChip(der)
	if err != nil {
		return fmt.Errorf("the entry is neither a revocation list nor a chip's certificate of AMD: %w", err)
	}
	return c.store(c.chipFile(chip), der)
}

func chipURL(chip attest.Facts) string {
	l := chip.Levels
	version := uint64(l.Boot) | uint64(l.TEE)<<8 | uint64(l.SNP)<<48 | uint64(l.Microcode)<<56
	return kds.VCEKCertURL(chip.Family, chip.Chip, kds.TCBVersion(version))
}

func (c Cache) chipFile(chip attest.Facts) string {
	return filepath.Join(c.Dir, fmt.Sprintf("chip-%x.der", sha256.Sum256([]byte(chipURL(chip)))))
}

func (c Cache) listFile(family string) string { return filepath.Join(c.Dir, "revoked-"+family+".der") }

// chain leaves out AMD's own certificates, which every verifier has built in.
func (c Cache) chain(vcek []byte) [][]byte { return append([][]byte{vcek}, c.Chain...) }

// verifyChip judges a certificate on the day of its issue; the owner's conditions judge its age.
func (c Cache) verifyChip(der []byte) (attest.Facts, error) {
	return attest.VerifyCertificates(c.chain(der), attest.Conditions{Roots: c.Chain[min(1, len(c.Chain)):]})
}

func (c Cache) checkChip(der []byte, path string) error {
	chip, err := c.verifyChip(der)
	if err == nil && c.chipFile(chip) != path {
		return errors.New("the certificate is for another chip or other firmware")
	}
	return err
}

func (c Cache) verifiedList(family string, der []byte) *x509.RevocationList {
	list, err := x509.ParseRevocationList(der)
	if root := c.root(family); err != nil || root == nil || list.CheckSignatureFrom(root) != nil {
		return nil
	}
	return list
}

// storedList takes a missing or damaged file for no list, so that it is fetched again.
func (c Cache) storedList(family string) *x509.RevocationList {
	der, err := os.ReadFile(c.listFile(family))
	if err != nil {
		return nil
	}
	return c.verifiedList(family, der)
}

func (c Cache) store(path string, der []byte) error {
	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return err
	}
	return whole.Write(path, der, 0o600)
}
