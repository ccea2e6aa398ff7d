package localuser

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// errNoOwner means that a socket is closed, or is not on this machine. The kernel lists a closed
// one for a while, with the inode 0 and often with the uid of root, which must not count.
var errNoOwner = errors.New("no process of this machine has that end of the connection")

// ownerOf returns the user that has created s.
func ownerOf(s socket) (uid int, _ error) {
	uid, err := askKernel(s)
	if err == nil || errors.Is(err, errNoOwner) {
		return uid, err
	}
	// A sandbox may forbid netlink, and a kernel without sock_diag answers as if s did not exist.
	// The tables are the second choice, because reading them takes milliseconds.
	return searchTables(s, "/proc/net/tcp", "/proc/net/tcp6")
}

// diagID, diagRequest and diagAnswer are the structs of sock_diag(7), with their netlink headers.
type (
	diagID struct {
		LocalPort, RemotePort [2]byte // big-endian
		Local, Remote         [16]byte
		Interface             uint32
		Cookie                uint64
	}
	diagRequest struct {
		Header                 unix.NlMsghdr
		Family, Protocol, _, _ uint8
		States                 uint32
		ID                     diagID
	}
	diagAnswer struct {
		Header     unix.NlMsghdr
		_          [4]byte
		ID         diagID
		_, _, _    uint32
		UID, Inode uint32
	}
)

// askKernel looks s up with one request of sock_diag(7).
func askKernel(s socket) (uid int, _ error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	q := newDiagRequest(s)
	b, _ := binary.Append(nil, binary.NativeEndian, q) // it has a fixed size
	if err := unix.Sendto(fd, b, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return 0, err
	}
	// The kernel has answered during the send. The attributes after the struct are cut off.
	var a diagAnswer
	b = make([]byte, binary.Size(a))
	n, _, err := unix.Recvfrom(fd, b, unix.MSG_DONTWAIT)
	if err != nil {
		return 0, err
	}
	switch _, err := binary.Decode(b[:n], binary.NativeEndian, &a); {
	case err != nil || a.Header.Type != unix.SOCK_DIAG_BY_FAMILY:
		return 0, errors.New("sock_diag has found no socket")
	case a.Inode == 0 || a.ID.RemotePort != q.ID.RemotePort: // without a match, it returns a listener
		return 0, errNoOwner
	}
	return int(a.UID), nil
}

func newDiagRequest(s socket) diagRequest {
	const noCookie = 1<<64 - 1
	q := diagRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, ID: diagID{Cookie: noCookie}}
	q.Header = unix.NlMsghdr{Len: uint32(binary.Size(q)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	if s.local.Addr().Is4() { // this also finds an IPv6 socket with mapped addresses
		q.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(q.ID.LocalPort[:], s.local.Port())
	binary.BigEndian.PutUint16(q.ID.RemotePort[:], s.remote.Port())
	copy(q.ID.Local[:], s.local.Addr().AsSlice())
	copy(q.ID.Remote[:], s.remote.Addr().AsSlice())
	return q
}

// searchTables looks s up in files with the format of /proc/net/tcp. It returns
// errors.ErrUnsupported if they list no socket at all, although this process has some.
func searchTables(s socket, paths ...string) (uid int, _ error) {
	const localField, remoteField, uidField, inodeField = 1, 2, 7, 9
	notFound := errors.ErrUnsupported
	for _, path := range paths {
		f, err := os.Open(path)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
			continue
		}
		if err != nil { // a lack of file descriptors must admit nobody
			return 0, err
		}
		defer f.Close()
		rows := bufio.NewScanner(f)
		rows.Scan() // the heading
		for rows.Scan() {
			notFound = errNoOwner
			row := strings.Fields(rows.Text())
			isOpen := len(row) > inodeField && row[inodeField] != "0"
			if isOpen && isAddress(row[localField], s.local) && isAddress(row[remoteField], s.remote) {
				return strconv.Atoi(row[uidField])
			}
		}
		if err := rows.Err(); err != nil {
			return 0, fmt.Errorf("read %s: %w", path, err)
		}
	}
	return 0, notFound
}

// isAddress reports whether a field of a table is the address a. The field has the words of the IP
// address in the machine's byte order, a colon and the port, all in hexadecimal.
func isAddress(field string, a netip.AddrPort) bool {
	const wordDigits = 8
	words, digits, _ := strings.Cut(field, ":")
	if port, err := strconv.ParseUint(digits, 16, 16); err != nil || uint16(port) != a.Port() {
		return false
	}
	var ip []byte
	for ; len(words) >= wordDigits; words = words[wordDigits:] {
		word, _ := strconv.ParseUint(words[:wordDigits], 16, 32)
		ip = binary.NativeEndian.AppendUint32(ip, uint32(word))
	}
	addr, _ := netip.AddrFromSlice(ip)
	return addr.Unmap() == a.Addr()
}
