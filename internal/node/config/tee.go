package config

import (
	"net/url"
	"slices"

	"github.com/spf13/pflag"
)

// AMDCertificates is the URL of AMD's key distribution service.
const AMDCertificates = "https://kdsintf.amd.com"

func bindTEEFlags(fs *pflag.FlagSet, c *Config) {
	fs.StringVar(&c.TEE, "tee", c.TEE, "hardware for confidential guests: auto (AMD SEV-SNP if the host has it), sev-snp, simulated (UNPROTECTED, for tests) or off")
	fs.StringVar(&c.TEECertificates, "tee-certificates", c.TEECertificates, "URL of AMD's key distribution service, or of a mirror; only a node with SEV-SNP calls it")
}

func (c Config) validateTEE(bad func(key, format string, args ...any)) {
	if c.TEE == "tdx" {
		bad("tee", "launching guests under Intel TDX is not built; use auto, sev-snp, simulated or off")
	} else if !slices.Contains([]string{"auto", "sev-snp", "simulated", Off}, c.TEE) {
		bad("tee", "%q is not one of auto, sev-snp, simulated, off", c.TEE)
	}
	if u, err := url.Parse(c.TEECertificates); err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" || u.RawQuery != "" {
		bad("tee-certificates", "%q is not a URL such as %s", c.TEECertificates, AMDCertificates)
	}
}
