package transport

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
)

// MinClusterKey is the minimum length in bytes of a cluster key, the shared secret with which
// members authenticate each other. A shorter key could be brute-forced from a proof seen in a
// handshake.
const MinClusterKey = 32

const (
	keyMagic = "CMK\n" // starts the challenge of either side, in place of helloMagic
	nonceLen = 32
	proofLen = sha256.Size
)

// prove runs the dialer's side of the cluster key exchange, which precedes the HELLO. First the
// listener proves that it knows one of this member's keys, then this member proves that it knows
// the same key. Without keys, prove does nothing.
func prove(conn net.Conn, keys [][]byte) error {
	if len(keys) == 0 {
		return nil
	}
	mine := nonce()
	_, writeErr := conn.Write(challenge(mine))
	// Read even after a failed write: the listener may have sent a refusal before it closed.
	theirs, proof, err := readProof(conn)
	if err != nil {
		return errors.Join(err, writeErr)
	}
	i := slices.IndexFunc(keys, func(k []byte) bool {
		return hmac.Equal(proof, proofOf(k, listenerProves, mine, theirs))
	})
	key := keys[max(i, 0)]
	// Send a proof even if there is no common key, so that the listener logs the mismatch too.
	_, writeErr = conn.Write(proofOf(key, dialerProves, mine, theirs))
	if i < 0 {
		return errOtherKey
	}
	return writeErr
}

// demandProof runs the listener's side of the cluster key exchange, which precedes the HELLO. It
// returns an error unless the dialer proves that it knows one of this member's keys. Without keys,
// demandProof does nothing.
func demandProof(conn net.Conn, keys [][]byte) error {
	if len(keys) == 0 {
		return nil
	}
	theirs, err := readChallenge(conn)
	if err != nil {
		return err
	}
	mine := nonce()
	if _, err := conn.Write(append(challenge(mine), proofOf(keys[0], listenerProves, theirs, mine)...)); err != nil {
		return err
	}
	proof := make([]byte, proofLen)
	if _, err := io.ReadFull(conn, proof); err != nil {
		return err
	}
	isProved := func(k []byte) bool { return hmac.Equal(proof, proofOf(k, dialerProves, theirs, mine)) }
	if !slices.ContainsFunc(keys, isProved) {
		return errOtherKey
	}
	return nil
}

var errOtherKey = fmt.Errorf("the dialer and the listener have different cluster keys; "+
	`give all members the same "cluster_key_file" and restart them: %w`, ErrClusterKey)

func nonce() []byte {
	b := make([]byte, nonceLen)
	rand.Read(b)
	return b
}

func challenge(nonce []byte) []byte { return append([]byte(keyMagic), nonce...) }

// Role labels that are part of each proof. They prevent a reflection attack, in which a proof is
// sent back to the side that made it.
const (
	listenerProves = "listener"
	dialerProves   = "dialer"
)

// proofOf returns the proof that one side of a handshake knows the cluster key: the HMAC-SHA256 of
// its role label and both nonces.
func proofOf(key []byte, role string, dialer, listener []byte) []byte {
	m := hmac.New(sha256.New, key)
	m.Write(slices.Concat([]byte(role), dialer, listener))
	return m.Sum(nil)
}

// readChallenge reads the nonce with which the dialer opens the cluster key exchange. If the
// dialer sent a HELLO instead, readChallenge consumes all of it and returns ErrClusterKey. Closing
// with unread data would reset the connection, and the dialer might not receive the refusal.
func readChallenge(r io.Reader) ([]byte, error) {
	head, err := readHead(r)
	if err != nil {
		return nil, err
	}
	if string(head[:len(keyMagic)]) != keyMagic {
		h, err := readHelloAfter(r, head)
		if err == nil {
			err = fmt.Errorf(`member %s has no cluster key, and this cluster needs one; set its "cluster_key_file": %w`,
				h.id.Member, ErrClusterKey)
		}
		return nil, err
	}
	b, err := readMore(r, head, len(keyMagic)+nonceLen-headLen)
	if err != nil {
		return nil, err
	}
	return b[len(keyMagic):], nil
}

// readProof reads the listener's nonce and its proof that it knows the cluster key. The listener
// may send a refusal instead. It is not authenticated at that point, so any reason other than
// ErrClusterKey or ErrProtocol is not trusted, and is reported as ErrClusterKey.
func readProof(r io.Reader) (nonce, proof []byte, err error) {
	head, err := readHead(r)
	if err != nil {
		return nil, nil, err
	}
	if !bytes.HasPrefix(head, []byte(keyMagic)) {
		_, err := readAnswerAfter(r, head)
		skippedProof := err == nil // it has sent a HELLO
		untrustedRefusal := isRefusal(err) && !isAny(err, ErrProtocol, ErrClusterKey, errHTTPListener)
		if skippedProof || untrustedRefusal {
			err = fmt.Errorf("the listener has not proved that it has the cluster key (%v): %w", err, ErrClusterKey)
		}
		return nil, nil, err
	}
	b, err := readMore(r, head, len(keyMagic)+nonceLen+proofLen-headLen)
	if err != nil {
		return nil, nil, err
	}
	b = b[len(keyMagic):]
	return b[:nonceLen], b[nonceLen:], nil
}
