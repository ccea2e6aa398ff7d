package chainmail

import (
	"reflect"
	"slices"
	"testing"

	"chainmail/internal/budget"
)

func TestSharesFitTheMemoryLimit(t *testing.T) {
	const idleBytes = minMemory / 4
	for memory := int64(minMemory); memory <= 64<<30; memory += memory / 2 {
		b := new(budget.Budget)
		sum, percent := setBudget(b, DefaultLimits(), memory), poolPercent
		fixed, borrowing := shares(b, DefaultLimits())
		for _, s := range slices.Concat(fixed, borrowing) {
			sum += s.account.Share()
			percent += s.percent
		}
		if int64(sum) > memory-idleBytes || percent > 100 {
			t.Errorf("a limit of %d MiB: got accounts of %d MiB and %d%%, want room for an idle member", memory>>20, sum>>20, percent)
		}
	}
}

func TestEachAccountHasAShare(t *testing.T) {
	b := new(budget.Budget)
	setBudget(b, DefaultLimits(), 0)
	for field, account := range reflect.ValueOf(b).Elem().Fields() {
		if account.Addr().Interface().(interface{ Limit() int }).Limit() == new(budget.Account).Limit() {
			t.Errorf("the account %s has no limit", field.Name)
		}
	}
}
