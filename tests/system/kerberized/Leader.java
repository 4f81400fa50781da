import java.util.Scanner;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.framework.state.SessionConnectionStateErrorPolicy;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.ZooDefs;

/** Holds a LeaderLatch, and answers each input line with its state and a protected value. */
public class Leader {
    public static void main(String[] arguments) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.builder()
            .connectString(arguments[0])
            .sessionTimeoutMs(120_000)
            .ensembleTracker(false)
            .connectionStateErrorPolicy(new SessionConnectionStateErrorPolicy())
            .retryPolicy(new RetryForever(100))
            .build();
        client.start();
        client.create().withACL(ZooDefs.Ids.CREATOR_ALL_ACL).forPath("/secret", "value".getBytes());
        client.create().withACL(ZooDefs.Ids.CREATOR_ALL_ACL).forPath("/latch");
        LeaderLatch latch = new LeaderLatch(client, "/latch");
        latch.addListener(new LeaderLatchListener() {
            public void isLeader() {}

            public void notLeader() {
                System.out.println("lost");
            }
        });
        latch.start();
        latch.await();
        for (Scanner input = new Scanner(System.in); input.hasNextLine(); input.nextLine()) {
            String value = new String(client.getData().forPath("/secret"));
            System.out.println(latch.hasLeadership() + " " + value + " "
                + client.getChildren().forPath("/latch") + " "
                + client.getZookeeperClient().getZooKeeper().getSessionId());
        }
    }
}
