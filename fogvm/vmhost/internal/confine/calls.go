//go:build amd64 || arm64

package confine

import (
	"slices"

	"golang.org/x/sys/unix"
)

// plainCalls are allowed with any arguments. None of them takes a path, or acts on another process.
var plainCalls = []uint32{
	// The most frequent calls come first, because kernels before 5.11 run the filter for each.
	unix.SYS_READ, unix.SYS_WRITE, unix.SYS_FUTEX, unix.SYS_EPOLL_PWAIT, unix.SYS_NANOSLEEP,
	// Open files.
	unix.SYS_READV, unix.SYS_WRITEV, unix.SYS_PREAD64, unix.SYS_PWRITE64, unix.SYS_PREADV, unix.SYS_PREADV2, unix.SYS_PWRITEV,
	unix.SYS_FDATASYNC, unix.SYS_FSYNC, unix.SYS_SYNC_FILE_RANGE, unix.SYS_FALLOCATE, unix.SYS_FTRUNCATE, unix.SYS_FADVISE64,
	unix.SYS_LSEEK, unix.SYS_FSTAT, unix.SYS_CLOSE, unix.SYS_PIPE2, unix.SYS_SPLICE, unix.SYS_SENDFILE,
	// Open sockets.
	unix.SYS_RECVFROM, unix.SYS_RECVMSG, unix.SYS_RECVMMSG, unix.SYS_SENDTO, unix.SYS_SENDMSG, unix.SYS_SENDMMSG,
	unix.SYS_ACCEPT4, unix.SYS_CONNECT, unix.SYS_BIND, unix.SYS_SHUTDOWN,
	unix.SYS_GETSOCKNAME, unix.SYS_GETPEERNAME, unix.SYS_GETSOCKOPT, unix.SYS_SETSOCKOPT,
	// Waiting, and time.
	unix.SYS_EPOLL_CREATE1, unix.SYS_EPOLL_CTL, unix.SYS_EPOLL_PWAIT2, unix.SYS_EVENTFD2, unix.SYS_PPOLL, unix.SYS_PSELECT6,
	unix.SYS_TIMERFD_CREATE, unix.SYS_TIMERFD_SETTIME, unix.SYS_CLOCK_GETTIME, unix.SYS_CLOCK_GETRES, unix.SYS_CLOCK_NANOSLEEP,
	unix.SYS_GETTIMEOFDAY, unix.SYS_RESTART_SYSCALL,
	// Memory.
	unix.SYS_MMAP, unix.SYS_MUNMAP, unix.SYS_MREMAP, unix.SYS_MPROTECT, unix.SYS_MADVISE, unix.SYS_BRK, unix.SYS_MEMBARRIER,
	// Threads and their signals. glibc ends the process if a new thread cannot call rseq.
	unix.SYS_SCHED_YIELD, unix.SYS_SCHED_GETAFFINITY, unix.SYS_SET_ROBUST_LIST, unix.SYS_SET_TID_ADDRESS, unix.SYS_RSEQ,
	unix.SYS_RT_SIGACTION, unix.SYS_RT_SIGPROCMASK, unix.SYS_RT_SIGRETURN, unix.SYS_SIGALTSTACK, unix.SYS_EXIT, unix.SYS_EXIT_GROUP,
	// Facts about this process.
	unix.SYS_GETPID, unix.SYS_GETTID, unix.SYS_GETUID, unix.SYS_GETEUID, unix.SYS_GETGID, unix.SYS_GETEGID,
	unix.SYS_GETRUSAGE, unix.SYS_UNAME, unix.SYS_GETRANDOM,
}

// allowedCalls returns the rules for the process with this ID.
func allowedCalls(pid uint32) (rules []rule) {
	allow := func(call uint32, when ...condition) { rules = append(rules, rule{call, when}) }
	for _, call := range slices.Concat(plainCalls, archCalls) {
		allow(call)
	}
	// A filter cannot see the flags of clone3, so the C library falls back to clone.
	const namespaces = unix.CLONE_NEWNS | unix.CLONE_NEWCGROUP | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC | unix.CLONE_NEWUSER | unix.CLONE_NEWPID | unix.CLONE_NEWNET
	allow(unix.SYS_CLONE, condition{0, unix.CLONE_THREAD | namespaces, unix.CLONE_THREAD})
	allow(unix.SYS_TGKILL, equals(0, pid))
	allow(unix.SYS_PRCTL, equals(0, unix.PR_SET_VMA))
	allow(unix.SYS_STATX, condition{2, unix.AT_EMPTY_PATH, unix.AT_EMPTY_PATH})
	// F_SETOWN is missing, because it directs signals to another process.
	for _, command := range []uint32{unix.F_GETFL, unix.F_SETFL, unix.F_GETFD, unix.F_SETFD, unix.F_DUPFD_CLOEXEC, unix.F_SETPIPE_SZ} {
		allow(unix.SYS_FCNTL, equals(1, command))
	}
	ofType := func(kind uint32) condition {
		return condition{1, ^uint32(unix.SOCK_CLOEXEC | unix.SOCK_NONBLOCK), kind}
	}
	for _, family := range []uint32{unix.AF_INET, unix.AF_INET6} {
		for _, s := range [][2]uint32{{unix.SOCK_STREAM, 0}, {unix.SOCK_STREAM, unix.IPPROTO_TCP}, {unix.SOCK_DGRAM, 0}} {
			allow(unix.SYS_SOCKET, equals(0, family), ofType(s[0]), equals(2, s[1]))
		}
	}
	allow(unix.SYS_SOCKET, equals(0, unix.AF_NETLINK), equals(2, unix.NETLINK_ROUTE)) // lists the host's addresses
	// A pair of datagram sockets could send to any named socket.
	allow(unix.SYS_SOCKETPAIR, equals(0, unix.AF_UNIX), ofType(unix.SOCK_STREAM))
	return rules
}
