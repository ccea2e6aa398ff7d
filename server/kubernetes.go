package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/api"
)

// revisionAnnotation identifies the values with which deploy/chart has rendered a StatefulSet.
const revisionAnnotation = "chainmail/revision"

// secretSyncTimeout is how long a changed Secret may take to reach all pods. With the defaults of the
// kubelet, it takes up to two minutes.
const secretSyncTimeout = 3 * time.Minute

// kubernetesCmd holds what the pods of deploy/chart need, whose image has no shell and no kubectl.
// Kubernetes runs these commands again if the API server fails.
func kubernetesCmd(c *cli) *cobra.Command {
	return newGroup("kubernetes", "Commands that the Helm chart runs in its pods", scaleCmd(c), zoneCmd())
}

// withKubernetes makes f the action of cmd, and gives it a client of the API server.
func withKubernetes(cmd *cobra.Command, f func(k *kubeClient, args []string) error) {
	dir := cmd.Flags().String("account-dir", kubeAccountDir, "`DIR` with the files of the pod's service account")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		k, err := newKubeClient(*dir)
		if err != nil {
			return usage("this command runs only in a pod with a service account: %v", err)
		}
		return f(k, args)
	}
}

// kubernetesFailed returns the error for a failed request to the API server. The chart's Job
// tries again after its exit code.
func kubernetesFailed(err error) error {
	return fail(exitGaveUp, "check the API server and the rights of the service account, and run the command again",
		"ask Kubernetes: %w", err)
}

func zoneCmd() *cobra.Command {
	cmd := newCommand("zone NODE LABEL FILE", cobra.ExactArgs(3), "Write a configuration file with a node's label as the zone")
	withKubernetes(cmd, func(k *kubeClient, args []string) error {
		name, label, file := args[0], args[1], args[2]
		node, err := k.Node(cmd.Context(), name)
		if err != nil {
			return kubernetesFailed(err)
		}
		zone := node.Metadata.Labels[label]
		if zone == "" {
			return fail(exitFailed, fmt.Sprintf("kubectl label node %s %s=ZONE", name, label), "node %s has no label %s", name, label)
		}
		return os.WriteFile(file, fmt.Appendf(nil, "zone = %q\n", zone), 0o644)
	})
	return cmd
}

func scaleCmd(c *cli) *cobra.Command {
	cmd := newCommand("scale STATEFULSET PODS", cobra.ExactArgs(2), "Change the ring and the number of pods, in the safe order")
	revision := cmd.Flags().String("revision", "",
		"do nothing if the number of pods is right, unless the annotation "+revisionAnnotation+" has this value")
	minZones := cmd.Flags().Int("min-zones", 0, "fail if the ring ends up in fewer zones")
	c.addYesFlag(cmd)
	withKubernetes(cmd, func(k *kubeClient, args []string) error {
		pods, err := strconv.Atoi(args[1])
		if err != nil || pods < 1 {
			return usage("the number of pods is %s; it must be 1 or more", args[1])
		}
		ctx, done := c.withExplicitTimeout(cmd)
		defer done()
		s := &scaling{cli: c, kube: k, name: args[0], pods: pods, revision: *revision, minZones: *minZones}
		return s.run(ctx)
	})
	return cmd
}

// scaling is one run of "kubernetes scale". The chart runs it before and after each update of the
// StatefulSet. It shrinks the ring first and then lowers the number of pods, which the chart's
// admission policy forbids to everybody else.
type scaling struct {
	cli      *cli
	kube     *kubeClient
	name     string // of the StatefulSet
	pods     int
	revision string
	minZones int
}

func (s *scaling) run(ctx context.Context) error {
	set, err := s.kube.StatefulSet(ctx, s.name)
	switch {
	case errors.Is(err, errKubeNotFound):
		return s.releaseOrphans(ctx)
	case err != nil:
		return kubernetesFailed(err)
	case set.Spec.Replicas != s.pods:
		if err := s.setPods(ctx, set.Spec.Replicas); err != nil {
			return err
		}
	case set.Metadata.Annotations[revisionAnnotation] != s.revision:
		// The update may repair a cluster that is down, so it must not wait for that cluster.
		s.cli.say("StatefulSet %s keeps its %d pods; the ring is checked after its update", s.name, s.pods)
		return nil
	}
	if err := s.changeRing(ctx, targetChange{}); err != nil || s.minZones == 0 {
		return err
	}
	return s.cli.askAcrossRotation(ctx, secretSyncTimeout, s.checkZones)
}

// checkZones fails if the ring is in too few zones. For the scheduler, the spread is only a preference.
func (s *scaling) checkZones(ctx context.Context, cl *api.Client) error {
	p, err := (&targetChange{cli: s.cli, client: cl}).currentPlacement(ctx)
	if err != nil {
		return err
	}
	zones := map[string]bool{}
	for _, m := range p.Base {
		zones[m.Zone] = true
	}
	if len(zones) >= s.minZones {
		return nil
	}
	return fail(exitPreflight, "make room in another zone, and raise replicas; or delete the release and its volumes, and install again",
		"the members are only in the zones %q, and need %d to survive the loss of one", slices.Sorted(maps.Keys(zones)), s.minZones)
}

// setPods changes the number of pods, once those that will end have handed over.
func (s *scaling) setPods(ctx context.Context, from int) error {
	if from > s.pods {
		if err := s.changeRing(ctx, targetChange{isShrinkOnly: true}); err != nil {
			return err
		}
	}
	if err := s.kube.Scale(ctx, s.name, s.pods); err != nil {
		return kubernetesFailed(err)
	}
	s.cli.say("scaled StatefulSet %s from %d to %d pods", s.name, from, s.pods)
	return nil
}

// releaseOrphans prepares the creation of the StatefulSet. Pods outlive one that was deleted with
// --cascade=orphan, and the new one ends those that it has no number for.
func (s *scaling) releaseOrphans(ctx context.Context) error {
	_, err := s.kube.Pod(ctx, s.podName(s.pods))
	switch {
	case errors.Is(err, errKubeNotFound):
		s.cli.say("StatefulSet %s does not exist yet; the ring is checked after its creation", s.name)
		return nil
	case err != nil:
		return kubernetesFailed(err)
	}
	return s.changeRing(ctx, targetChange{isShrinkOnly: true})
}

// changeRing runs t with the pods as the members. It replaces the change of an earlier run.
func (s *scaling) changeRing(ctx context.Context, t targetChange) error {
	t.cli = s.cli
	t.request = admin.ChangeRequest{Retarget: true}
	for i := range s.pods {
		t.request.Members = append(t.request.Members, s.podName(i))
	}
	slices.Sort(t.request.Members)
	return s.cli.askAcrossRotation(ctx, secretSyncTimeout, func(_ context.Context, cl *api.Client) error {
		t.client = cl
		return t.run(ctx)
	})
}

func (s *scaling) podName(index int) string { return fmt.Sprintf("%s-%d", s.name, index) }
