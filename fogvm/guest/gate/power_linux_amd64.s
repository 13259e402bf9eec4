#include "textflag.h"

// func writePort(port, value uint16)
TEXT ·writePort(SB), NOSPLIT, $0-4
	MOVW port+0(FP), DX
	MOVW value+2(FP), AX
	OUTW
	RET
