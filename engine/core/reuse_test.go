package core

import (
	"reflect"
	"testing"
)

// TestBodiesComeBackEmpty frees frames of several sizes. No body may be handed out twice at a time,
// or with anything of its last message.
func TestBodiesComeBackEmpty(t *testing.T) {
	var bodies Bodies
	for _, n := range []int{3, 1, 40, 7, 40} {
		var frame []Message
		used := map[Body]bool{}
		for range n {
			a, b := bodies.Accept(), bodies.Accepted()
			if used[a] || used[b] {
				t.Fatal("a body belongs to two messages")
			}
			if len(a.Ahead) > 0 || !reflect.DeepEqual(*a, Accept{Ahead: a.Ahead, room: a.room}) || *b != (Accepted{}) {
				t.Fatalf("got %+v and %+v", a, b)
			}
			used[a], used[b] = true, true
			a.Op, a.token, a.Pages, a.Ahead = 1, 2, a.EmptyPages(2), append(a.Ahead, Answer{ID: 3})
			b.Op, b.Code = 4, CodeRefused
			frame = append(frame, Message{Body: a}, Message{Body: b})
		}
		Free(frame[:n])
		bodies.takeBack(frame[n:])
	}
}
