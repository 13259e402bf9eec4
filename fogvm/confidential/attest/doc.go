// Package attest judges the evidence of AMD's SEV-SNP: it computes the measurement of a boot, and
// verifies a processor's report against AMD's root, the owner's conditions and the expected values.
//
// It uses no network and no clock, and treats all input as hostile. Verified evidence says that a
// guest once booted like this; it does not say that the guest still runs. Two reports with
// different signatures can have the same content, so a report's hash is no identity.
package attest
