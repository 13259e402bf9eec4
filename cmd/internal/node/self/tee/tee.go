// Package tee chooses the processor that protects a node's confidential guests, and gets their evidence: AMD's
// certificates for real hardware, and whole reports in a simulation. Only a node with real hardware calls AMD.
package tee

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/hardware"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/whole"
)

// Choice is the processor that a node uses for confidential guests.
type Choice struct {
	Kind string // plan.TEESNP, plan.TEESimulated, or "" for none
	Why  string // why there is none
	hardware.Support
}

// Choose applies the setting tee. It calls detect only if the setting asks for real hardware.
func Choose(setting string, detect func() hardware.Support) (Choice, error) {
	switch setting {
	case nodelabel.TEESimulated:
		return Choice{Kind: nodelabel.TEESimulated}, nil
	case "off":
		return Choice{Why: "tee is off"}, nil
	}
	support := detect()
	switch {
	case support.SNP == nil:
		return Choice{Kind: nodelabel.TEESNP, Support: support}, nil
	case setting == nodelabel.TEESNP:
		return Choice{}, fmt.Errorf("--tee sev-snp: %w", support.SNP)
	case support.TDX == nil:
		return Choice{Why: "this host has Intel TDX, but launching guests under TDX is not built"}, nil
	}
	return Choice{Why: support.SNP.Error()}, nil
}

// Describe says what the choice means for owners.
func (c Choice) Describe() string {
	switch c.Kind {
	case nodelabel.TEESNP:
		return "this node runs confidential guests under AMD SEV-SNP"
	case nodelabel.TEESimulated:
		return "UNPROTECTED: this node only simulates the hardware for confidential guests, and can read all of them"
	}
	return "this node runs no confidential guests: " + c.Why
}

// Labels returns those that the node publishes.
func (c Choice) Labels() map[string]string {
	if c.Kind == "" {
		return nil
	}
	return map[string]string{nodelabel.Confidential: nodelabel.ConfidentialRun, nodelabel.TEE: c.Kind}
}

// Attester completes the evidence of a node's guests. It is safe for concurrent use.
type Attester struct {
	Cache hardware.Cache
	dir   string

	mu        sync.Mutex
	processor *simulated.Processor // nil before its first use
}

// NewAttester keeps its files in dir. service is the URL of AMD's key distribution service, or of a mirror.
func NewAttester(dir, service string) *Attester {
	get := hardware.NewGetter(&http.Client{Timeout: 20 * time.Second})
	return &Attester{dir: dir, Cache: hardware.Cache{Dir: filepath.Join(dir, "certificates"), Get: func(ctx context.Context, address string) ([]byte, error) {
		u, err := url.Parse(address)
		if err != nil {
			return nil, err
		}
		return get(ctx, strings.TrimSuffix(service, "/")+u.RequestURI())
	}}}
}

// Attest returns the hardware's evidence for a guest that was launched as c says.
func (a *Attester) Attest(ctx context.Context, c *vmspec.Confidential, e custody.Evidence) (attest.Evidence, error) {
	if !c.Simulated {
		certificates, err := a.Cache.Certificates(ctx, e.Report)
		return attest.Evidence{Report: e.Report, Certificates: certificates}, err
	}
	processor, err := a.simulatedProcessor()
	if err != nil {
		return attest.Evidence{}, fmt.Errorf("the simulated processor: %w", err)
	}
	measurement, err := c.Boot.Measurement()
	if err != nil {
		return attest.Evidence{}, err
	}
	return processor.Attest(attest.Expected{Measurement: measurement, HostData: c.Start.Launch.HostData(), ReportData: custody.ReportData(e.GuestKey)})
}

// simulatedProcessor is stored, because its keys take seconds to make and a grant may name its chip.
func (a *Attester) simulatedProcessor() (p *simulated.Processor, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.processor != nil {
		return a.processor, nil
	}
	path := filepath.Join(a.dir, "simulated.pem")
	file, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		file, err = createProcessor(path)
	}
	if err != nil {
		return nil, err
	}
	if p, err = simulated.Parse(file); err != nil {
		return nil, fmt.Errorf("%w; delete %s to get a new one", err, path)
	}
	a.processor = p
	return p, nil
}

func createProcessor(path string) ([]byte, error) {
	p, err := simulated.New(simulated.Options{})
	if err != nil {
		return nil, err
	}
	file, err := p.Marshal()
	if err == nil {
		err = os.MkdirAll(filepath.Dir(path), 0o700)
	}
	if err != nil {
		return nil, err
	}
	return file, whole.Write(path, file, 0o600)
}

// revocationTimeout keeps an outage of AMD's service from delaying an owner for long.
const revocationTimeout = 3 * time.Second

// RevocationLists returns the current lists for the processors that have signed these reports.
func (a *Attester) RevocationLists(ctx context.Context, evidence []custody.Request, now time.Time) (lists [][]byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, revocationTimeout)
	defer cancel()
	seen := map[string]bool{"": true}
	for _, e := range evidence {
		signer, _ := attest.SignerOf(e.Evidence.Report) // without a family after an error
		if seen[signer.Family] || attest.IsSimulated(e.Evidence.Hardware()) {
			continue
		}
		seen[signer.Family] = true
		list, failure := a.Cache.RevocationList(ctx, signer.Family, now)
		err = errors.Join(err, failure)
		if failure == nil {
			lists = append(lists, list)
		}
	}
	return lists, err
}
