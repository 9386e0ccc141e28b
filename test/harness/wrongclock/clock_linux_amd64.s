#include "textflag.h"

// func wrongTimeAddr() uintptr
TEXT ·wrongTimeAddr(SB), NOSPLIT, $0-8
	LEAQ wrongTime<>(SB), AX
	MOVQ AX, ret+0(FP)
	RET

// wrongTime is int clock_gettime(clockid_t DI, struct timespec *SI) for callers in C. It changes only
// CLOCK_REALTIME, which is 0.
TEXT wrongTime<>(SB), NOSPLIT|NOFRAME, $0
	PUSHQ DI
	PUSHQ SI
	SUBQ $8, SP // C wants the stack aligned to 16 bytes
	MOVQ ·kernelTime(SB), AX
	CALL AX
	ADDQ $8, SP
	POPQ SI
	POPQ DI
	CMPL DI, $0
	JNE done
	MOVQ ·offSeconds(SB), CX
	MOVQ 0(CX), CX
	ADDQ CX, 0(SI)
done:
	RET
