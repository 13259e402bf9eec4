package shim

import (
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

func (s *shim) fallBackToEmulation() {
	reply, _, err := s.keeper(keeperwire.Request{Op: keeperwire.AskReportHungBoot})
	if err != nil {
		s.log.Warn("cannot report that the guest hangs", "err", err)
		return
	}
	s.updateStatus(func(st *vmspec.Status) { st.Accel = reply.Accel })
}
