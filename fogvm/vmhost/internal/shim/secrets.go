package shim

import (
	"context"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// hasSecrets reports whether the secrets have arrived, or the guest does not wait for any.
func (s *shim) hasSecrets() bool {
	return s.secretsArrived == nil || wakeup.IsClosed(s.secretsArrived)
}

// awaitSecrets returns false if ctx ends first. The boot timeout limits the wait.
func (s *shim) awaitSecrets(ctx context.Context) bool {
	if s.hasSecrets() {
		return true
	}
	s.updateStatus(func(st *vmspec.Status) { st.SetReason(codes.AwaitsSecrets, "waits for its secrets") })
	return wakeup.Wait(ctx, s.secretsArrived)
}

// setSecrets keeps the secrets in memory, for this boot and later ones.
func (s *shim) setSecrets(secrets []guestwire.Secret) error {
	s.mu.Lock()
	s.secrets = secrets
	if !s.hasSecrets() {
		close(s.secretsArrived)
	}
	s.mu.Unlock()
	agent, err := s.connectedAgent()
	if err != nil {
		return nil // the agent gets them when it connects
	}
	return s.sendSecrets(agent)
}

// sendSecrets sends the current secrets. The lock ensures that the last send has the latest ones.
func (s *shim) sendSecrets(agent *guestwire.Conn) error {
	s.secretsMu.Lock()
	defer s.secretsMu.Unlock()
	s.mu.Lock()
	secrets := s.secrets
	s.mu.Unlock()
	return agent.SetSecrets(secrets)
}
