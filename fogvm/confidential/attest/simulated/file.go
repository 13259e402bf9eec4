package simulated

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
)

// Marshal returns the processor as PEM: certificate and private key of chip, signing key and root.
func (p *Processor) Marshal() ([]byte, error) {
	var file []byte
	for _, s := range []signer{p.vcek, p.ask, p.ark} {
		key, err := x509.MarshalPKCS8PrivateKey(s.key)
		if err != nil {
			return nil, err
		}
		file = append(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.certificate.Raw})...)
		file = append(file, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	}
	return file, nil
}

// Parse reads what Marshal wrote.
func Parse(file []byte) (*Processor, error) {
	var chain [3]signer
	var err error
	for i := range chain {
		if chain[i], file, err = cutSigner(file); err != nil {
			return nil, fmt.Errorf("the simulated processor is damaged: %w", err)
		}
	}
	if len(bytes.TrimSpace(file)) > 0 {
		return nil, errors.New("the simulated processor is damaged: something follows its last key")
	}
	for i, s := range chain {
		if err := s.certificate.CheckSignatureFrom(chain[min(i+1, len(chain)-1)].certificate); err != nil {
			return nil, fmt.Errorf("the simulated processor is damaged: %w", err)
		}
	}
	return assemble(chain[0], chain[1], chain[2])
}

func cutSigner(file []byte) (s signer, rest []byte, err error) {
	certificateBlock, rest := pem.Decode(file)
	keyBlock, rest := pem.Decode(rest)
	if certificateBlock == nil || keyBlock == nil {
		return s, nil, errors.New("a certificate or a key is missing")
	}
	if s.certificate, err = x509.ParseCertificate(certificateBlock.Bytes); err != nil {
		return s, nil, err
	}
	key, err := x509.ParsePKCS8PrivateKey(keyBlock.Bytes)
	if err != nil {
		return s, nil, err
	}
	s.key, _ = key.(crypto.Signer)
	public, ok := s.certificate.PublicKey.(interface{ Equal(crypto.PublicKey) bool })
	if s.key == nil || !ok || !public.Equal(s.key.Public()) {
		return s, nil, errors.New("a key does not belong to its certificate")
	}
	return s, rest, nil
}
