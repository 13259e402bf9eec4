package attest

import (
	"crypto/x509"
	"slices"

	"github.com/google/go-sev-guest/verify/trust"
)

// CheckNames returns the name of every check, and of every option that the library gets.
func CheckNames() (names []string) {
	v := newVerification(Conditions{}, Expected{})
	for _, c := range v.checks {
		names = append(names, c.name)
	}
	for _, r := range v.chainRules {
		names = append(names, r.name)
	}
	for _, r := range v.fieldRules {
		names = append(names, r.name)
	}
	return names
}

// VerifyWithout is VerifySNP without the named check. If ark is set, it and ask stand in for AMD's
// built-in certificates of Genoa.
func VerifyWithout(name string, ask, ark *x509.Certificate, e Evidence, p Conditions, want Expected) error {
	v := newVerification(p, want)
	v.checks = slices.DeleteFunc(slices.Clone(v.checks), func(c check) bool { return c.name == name })
	v.chainRules = slices.DeleteFunc(slices.Clone(v.chainRules), func(r chainRule) bool { return r.name == name })
	v.fieldRules = slices.DeleteFunc(slices.Clone(v.fieldRules), func(r fieldRule) bool { return r.name == name })
	if ark != nil {
		v.amd = map[string]*trust.AMDRootCerts{"Genoa": {ProductCerts: &trust.ProductCerts{Ask: ask, Ark: ark}}}
	}
	_, err := v.verify(e)
	return err
}

// InspectWithout is the verdict of InspectSNP without the named option of the library.
func InspectWithout(name string, e Evidence, p Conditions) error {
	v := newVerification(p, Expected{})
	v.checks = slices.Concat(chainChecks, reportChecks)
	v.chainRules = slices.DeleteFunc(slices.Clone(v.chainRules), func(r chainRule) bool { return r.name == name })
	_, err := v.verify(e)
	return err
}
